#!/usr/bin/env bash
# Starts etcd and a three-host cluster (hosts one, two and three) on this machine, for experiments:
#
#	examples/cluster/start.sh          start everything and run until Ctrl-C
#	examples/cluster/start.sh two      start only that host, for example after killing it
#
# Databases and logs are in ./zeoraid-cluster, or in $DIR. The script needs Linux, Go and etcd.
# Set RAIDSTORAGE_ETCD to use a specific etcd binary.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
export DIR=${DIR:-$PWD/zeoraid-cluster}
etcd=${RAIDSTORAGE_ETCD:-etcd}

host() {
	case $1 in
	one) address=127.0.0.11 ;;
	two) address=127.0.0.12 ;;
	three) address=127.0.0.13 ;;
	*)
		echo "unknown host $1: expected one, two or three" >&2
		exit 2
		;;
	esac
	mkdir -p "$DIR/$1"
	HOST=$1 ADDRESS=$address exec "$DIR/zeoraid" serve -config "$here/zeo.conf" >>"$DIR/$1/log" 2>&1
}

if (($#)); then
	host "$1"
fi
if ! command -v "$etcd" >/dev/null; then
	echo "$etcd not found; on Debian, run: apt install etcd-server" >&2
	exit 1
fi
mkdir -p "$DIR"
(cd "$here/../.." && go build -o "$DIR/zeoraid" ./cmd/zeoraid)
trap 'trap - EXIT; kill $(jobs -p) 2>/dev/null || true; wait' EXIT
# Without --auto-compaction-retention etcd keeps every revision until it is full, which prevents failover.
"$etcd" --data-dir "$DIR/etcd" --auto-compaction-retention=1h --listen-client-urls http://127.0.0.11:2379 --advertise-client-urls http://127.0.0.11:2379 \
	--listen-peer-urls http://127.0.0.11:2380 --initial-advertise-peer-urls http://127.0.0.11:2380 \
	--initial-cluster default=http://127.0.0.11:2380 >>"$DIR/etcd.log" 2>&1 &
for name in one two three; do
	host "$name" &
done
cat <<END
Client addresses: 127.0.0.11:8100 127.0.0.12:8100 127.0.0.13:8100
Status page:      http://127.0.0.11:8180
Show the leader:  $DIR/zeoraid status -admin 127.0.0.11:8180
Kill a host:      kill -9 \$(cat $DIR/one/zeoraid.pid)
Restart it:       DIR=$DIR $here/start.sh one
Switch over:      $DIR/zeoraid switchover two -admin 127.0.0.12:8180
Press Ctrl-C to stop the cluster.
END
wait
