#!/bin/sh
# Replaces the outdated pods of kubernetes.yaml one at a time. Run only one copy of this script. After an interruption, run it again.
#
# It gives up after ten minutes without progress. Then remove the cause, and run it again:
# - If a pod cannot start with a new image or setting, apply the old one.
# - If a group has lost its majority, no pod can stop safely. Delete the pods that are down yourself.
# - A group with one or two replicas needs each of them. Give it more replicas, or accept its outage and delete the pod yourself.
# - If the removal of a host is unfinished, complete it.
set -eu

kube() { kubectl --namespace wallet "$@"; }
field() { kube get statefulset wallet --output "jsonpath={$1}"; }
pods() { kube get pods --selector "app=wallet,controller-revision-hash$1" --output 'jsonpath={.items[*].metadata.name}'; }

# Runs almadiactl in the pod that the first argument names.
ctl() {
    asked=$1
    shift
    kube exec "$asked" -- almadiactl --url "https://$asked.hosts.wallet.svc:8001" \
        --authority /etc/wallet/http-tls/ca.crt --token-file /etc/wallet/tokens/operators "$@"
}

# Runs a function until it succeeds. The first argument says what the function waits for.
await() {
    end=$(($(date +%s) + 600))
    until "$2"; do
        if [ "$(date +%s)" -ge "$end" ]; then
            echo "gave up waiting until $1. Remove the cause above, and run this script again" >&2
            exit 1
        fi
        echo "waiting until $1"
        sleep 2
    done
}

updated_are_ready() {
    for pod in $updated; do
        ctl "$pod" ready || { echo "$pod is updated, but not ready"; return 1; }
    done
}

# Sets `next` to a pod that can stop now. This does not ask for health, because the update may be the cure for a problem.
choose_next() {
    updated_are_ready || return 1
    unready=
    for pod in $outdated; do ctl "$pod" ready || unready="$unready $pod"; done
    # No pod that is ready stops while another one is not.
    for next in ${unready:-$outdated}; do
        # A pod that is not ready may not answer, so the others can answer for it.
        for pod in $next ${unready:+$updated $outdated}; do
            if ctl "$pod" can-stop "$next"; then return 0; fi
        done
    done
    return 1
}

generation=$(field .metadata.generation)
until [ "$(field .status.observedGeneration)" -ge "$generation" ]; do sleep 1; done
revision=$(field .status.updateRevision)
updated=$(pods "=$revision")
outdated=$(pods "!=$revision")
while [ -n "$outdated" ]; do
    await "the updated pods are ready, and another one can stop" choose_next
    kube delete pod "$next"
    updated="$updated $next"
    outdated=$(for pod in $outdated; do [ "$pod" = "$next" ] || echo "$pod"; done)
done
await "the updated pods are ready" updated_are_ready
for pod in $updated; do ctl "$pod" health || echo "$pod still has the problems above"; done
echo "all pods run $revision"
