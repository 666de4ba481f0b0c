# Create the namespace `wallet` and the secrets `host-tls`, `http-tls` and `tokens` first. Replace the image by one with your program
# and `almadiactl`.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: wallet}
data:
  wallet.toml: |
    [host]
    directory = "/var/lib/wallet/data"
    listen = "0.0.0.0:7001"
    # These hosts form the cluster. Keep this list when you add pods.
    cluster = ["wallet-0.hosts.wallet.svc:7001", "wallet-1.hosts.wallet.svc:7001", "wallet-2.hosts.wallet.svc:7001"]
    # Set this to true as soon as the cluster has formed. Pods with empty volumes then never form a second one.
    join = false
    tls_certificate = "/etc/wallet/host-tls/tls.crt"
    tls_key = "/etc/wallet/host-tls/tls.key"
    tls_authority = "/etc/wallet/host-tls/ca.crt"

    [http]
    listen = "0.0.0.0:8001"
    tls_certificate = "/etc/wallet/http-tls/tls.crt"
    tls_key = "/etc/wallet/http-tls/tls.key"
    caller_tokens = "/etc/wallet/tokens/callers"
    operator_tokens = "/etc/wallet/tokens/operators"
    monitor_tokens = "/etc/wallet/tokens/monitors"
    open_probes = true
    stop_delay = "10s"
---
# The names under which the hosts find each other.
apiVersion: v1
kind: Service
metadata: {name: hosts, namespace: wallet}
spec:
  clusterIP: None
  # A host is ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {app: wallet}
  ports:
    - {name: hosts, port: 7001}
    - {name: https, port: 8001}
---
# The address for callers. It has only the ready hosts.
apiVersion: v1
kind: Service
metadata: {name: api, namespace: wallet}
spec:
  selector: {app: wallet}
  ports:
    - {name: https, port: 443, targetPort: 8001}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: wallet, namespace: wallet}
spec:
  serviceName: hosts
  replicas: 3
  # The first pod is not ready before the others run.
  podManagementPolicy: Parallel
  # A rolling update would stop a pod while another one is down. `update.sh` replaces the pods.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: wallet}
  template:
    metadata:
      labels: {app: wallet}
    spec:
      terminationGracePeriodSeconds: 40
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: wallet}
      containers:
        - name: wallet
          image: example.com/wallet:1
          command: [wallet, /etc/wallet/settings/wallet.toml]
          env:
            - name: ALMADIA_HOST_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: ALMADIA_HOST_ADVERTISE, value: "$(ALMADIA_HOST_NAME).hosts.wallet.svc:7001"}
            # A restore keeps the uploaded backup there.
            - {name: TMPDIR, value: /var/lib/wallet}
          # The server listens only after the host has read its log.
          startupProbe:
            httpGet: {path: /live, port: 8001, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /live, port: 8001, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The disruption budget counts the ready pods. With `/ready`, it would count one whose replicas are still behind.
          readinessProbe:
            httpGet: {path: /caught-up, port: 8001, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 2
          resources:
            requests: {cpu: "1", memory: 2Gi}
            # The limits for callers follow from this one.
            limits: {memory: 2Gi}
          # With `subPath`, a renewed secret would not reach the pod.
          volumeMounts:
            - {name: data, mountPath: /var/lib/wallet}
            - {name: settings, mountPath: /etc/wallet/settings}
            - {name: host-tls, mountPath: /etc/wallet/host-tls}
            - {name: http-tls, mountPath: /etc/wallet/http-tls}
            - {name: tokens, mountPath: /etc/wallet/tokens}
      # By default, each user in the pod could read the secrets.
      volumes:
        - {name: settings, configMap: {name: settings}}
        - {name: host-tls, secret: {secretName: host-tls, defaultMode: 0440}}
        - {name: http-tls, secret: {secretName: http-tls, defaultMode: 0440}}
        - {name: tokens, secret: {secretName: tokens, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: wallet, namespace: wallet}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: wallet}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backups, namespace: wallet}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 50Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: backup, namespace: wallet}
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          automountServiceAccountToken: false
          securityContext: {runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001}
          containers:
            - name: backup
              image: example.com/wallet:1
              # Each day of the week has its file. A failed backup leaves the earlier one.
              command: [sh, -c, 'exec almadiactl backup "/var/lib/backups/day-`date +%u`.backup"']
              env:
                - name: ALMADIA_URL
                  value: https://wallet-0.hosts.wallet.svc:8001,https://wallet-1.hosts.wallet.svc:8001,https://wallet-2.hosts.wallet.svc:8001
                - {name: ALMADIA_AUTHORITY, value: /etc/wallet/http-tls/ca.crt}
                - {name: ALMADIA_TOKEN_FILE, value: /etc/wallet/tokens/operators}
              volumeMounts:
                - {name: backups, mountPath: /var/lib/backups}
                - {name: http-tls, mountPath: /etc/wallet/http-tls}
                - {name: tokens, mountPath: /etc/wallet/tokens}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: backups}}
            - {name: http-tls, secret: {secretName: http-tls, items: [{key: ca.crt, path: ca.crt}]}}
            - {name: tokens, secret: {secretName: tokens, defaultMode: 0440, items: [{key: operators, path: operators}]}}
