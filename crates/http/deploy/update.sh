#!/bin/sh
# Replaces the outdated pods of kubernetes.yaml one at a time. Run only one copy of this script. After an interruption, run it again.
set -eu

kube() { kubectl --namespace wallet "$@"; }
field() { kube get statefulset wallet --output "jsonpath={$1}"; }
pods() { kube get pods --selector "app=wallet,controller-revision-hash$1" --output 'jsonpath={.items[*].metadata.name}'; }

# Runs almadiactl in a pod, until it succeeds.
await() {
    end=$(($(date +%s) + 600))
    until kube exec "$pod" -- almadiactl --url "https://$pod.hosts.wallet.svc:8001" \
        --authority /etc/wallet/http-tls/ca.crt --token-file /etc/wallet/tokens/operators "$@"; do
        if [ "$(date +%s)" -ge "$end" ]; then
            echo "$pod: 'almadiactl $*' still fails. Remove the cause above, and run this script again" >&2
            exit 1
        fi
        echo "$pod: waiting for 'almadiactl $*'"
        sleep 2
    done
}

generation=$(field .metadata.generation)
until [ "$(field .status.observedGeneration)" -ge "$generation" ]; do sleep 1; done
revision=$(field .status.updateRevision)
updated=$(pods "=$revision")
outdated=$(pods "!=$revision")
for pod in $updated; do await ready; done
for pod in $outdated; do
    await health
    await can-stop "$pod"
    kube delete pod "$pod"
    await ready
done
echo "all pods run $revision"
