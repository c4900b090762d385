#!/bin/sh
# Replaces the outdated pods of a release, one at a time and the leader last, and waits until all are ready.
# It evicts them, so the disruption budget applies, also if a drain runs at the same time.
# It is safe to interrupt and to repeat, and gives up after an hour without progress.
set -eu
case ${1--} in -*)
	echo "usage: rollout.sh STATEFULSET [KUBECTL-FLAG...]" >&2
	exit 2
	;;
esac
name=$1
shift
namespace=$(kubectl "$@" get statefulset "$name" -o 'jsonpath={.metadata.namespace}')

fail() {
	echo "rollout.sh: $*" >&2
	exit 1
}

strategy=$(kubectl "$@" get statefulset "$name" -o 'jsonpath={.spec.updateStrategy.type},{.spec.updateStrategy.rollingUpdate.partition}')
case $strategy in
OnDelete,*) ;;
RollingUpdate,1000) # the chart's first step towards OnDelete, in which an evicted pod would return unchanged
	kubectl "$@" patch statefulset "$name" --type=merge --patch '{"spec": {"updateStrategy": {"type": "OnDelete", "rollingUpdate": null}}}' >/dev/null
	echo "completed the change of $name to OnDelete"
	;;
*) fail "Kubernetes replaces the pods of $name itself; use kubectl rollout status, or set the chart's value updateStrategy=OnDelete" ;;
esac

for right in "list pods" "get configmaps/$name" "create pods/$name-0 --subresource=exec" "create pods/$name-0 --subresource=eviction"; do
	# shellcheck disable=SC2086 # a right has several words
	case $(kubectl "$@" auth can-i $right) in no*) fail "you need the right to $right" ;; esac
done

# survey sets outdated to the pods to replace, as NAME/UID, broken to one of them that is not ready, and
# missing to the names of all pods that are not ready. It fails until the controller has seen the last change.
survey() {
	read -r generation observed replicas release revision <<-END
		$(kubectl "$@" --request-timeout=30s get statefulset "$name" -o 'jsonpath={.metadata.generation} {.status.observedGeneration} {.spec.replicas} {.spec.selector.matchLabels.app\.kubernetes\.io/instance} {.status.updateRevision}')
	END
	[ -n "$revision" ] && [ "$generation" = "$observed" ] || return 1
	pods=$(kubectl "$@" --request-timeout=30s get pods -l "app.kubernetes.io/name=zeoraid,app.kubernetes.io/instance=$release" \
		-o 'jsonpath={range .items[*]}{.metadata.name},{.metadata.uid},{.metadata.labels.controller-revision-hash},{.status.conditions[?(@.type=="Ready")].status},{.metadata.deletionTimestamp}{"\n"}{end}') || return 1
	outdated='' broken='' missing=''
	while [ $((replicas -= 1)) -ge 0 ]; do
		IFS=, read -r pod uid hash ready stopping <<-END
			$(echo "$pods" | grep "^$name-$replicas,")
		END
		[ "$ready" = True ] && [ -z "$stopping" ] || missing=" $name-$replicas$missing"
		if [ -n "$pod" ] && [ -z "$stopping" ] && [ "$hash" != "$revision" ]; then
			outdated="$outdated $pod/$uid"
			[ "$ready" = True ] || broken=$pod/$uid
		fi
	done
}

# find_surplus sets surplus to a pod that is not ready and that the configuration no longer lists, or fails.
find_surplus() {
	[ -n "$missing" ] || return 1
	config=$(kubectl "$@" --request-timeout=30s get configmap "$name" -o 'jsonpath={.data.zeo\.conf}') || return 1
	surplus=${missing##* } # the highest numbers leave first
	case $config in *"<host $surplus>"*) return 1 ;; esac
}

# choose sets next to the pod to evict. Otherwise it sets obstacle, and fails.
choose() {
	next=$broken # its replacement may be the repair, as after a wrong image
	[ -z "$next" ] || return 0
	obstacle="not ready:$missing"
	[ -z "$missing" ] || return 1
	# The pod of a lost node counts as ready for almost a minute. The cluster knows better.
	status=$(kubectl "$@" exec "$name-0" -c zeoraid -- zeoraid status 2>&1) || true
	obstacle=$(echo "$status" | sed 's/[;,] led by .*//; q')
	echo "$status" | grep -q '^optimal' || return 1
	for next in $outdated; do
		echo "$status" | grep -qw "led by ${next%/*}" || break
	done
}

evict() {
	obstacle=$(
		printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"}, "deleteOptions": {"preconditions": {"uid": "%s"}}}' "${next%/*}" "${next#*/}" |
			kubectl "$@" --request-timeout=30s create --raw "/api/v1/namespaces/$namespace/pods/${next%/*}/eviction" -f - 2>&1
	) && return
	obstacle="${missing:+not ready:$missing; }$obstacle"
	return 1
}

progress=$(date +%s) reported=''
while [ $(($(date +%s) - progress)) -lt 3600 ]; do
	if ! survey "$@"; then
		obstacle="Kubernetes has not reported the current state"
	elif [ -z "$outdated$missing" ]; then
		echo "all pods of $name are up to date and ready"
		exit
	elif find_surplus "$@"; then
		fail "the configuration no longer lists $surplus; after zeoraid reload, repeat helm upgrade to stop that pod, and run this again"
	elif choose "$@" && evict "$@"; then
		echo "replacing ${next%/*}"
		progress=$(date +%s) obstacle='' reported=''
	fi
	case $obstacle in *"(Forbidden)"*) fail "$obstacle" ;; esac # the API's reason code, as from an admission policy
	[ "$obstacle" = "$reported" ] || echo "waiting: $obstacle"
	reported=$obstacle
	sleep 3
done
fail "no progress for an hour: $obstacle; to continue, run it again"
