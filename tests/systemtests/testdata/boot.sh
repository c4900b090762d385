#!/bin/sh
# Runs in the guest before its network starts. It plugs in eth0, whose other end is the machine "files",
# and starts the agent.
set -eu
. /fixture/settings
printf 'auto eth0\niface eth0 inet static\n  address %s/24\n' "$address" >/etc/network/interfaces.d/eth0
printf '127.0.0.1 localhost %s\n10.0.0.5 smtp.example.org\n' "$(uname -n)" >/etc/hosts

# These have nothing to do here, and would slow down each daemon-reload.
rm -f /lib/systemd/system-generators/*setup-generator
for generator in debug getty gpt-auto hibernate-resume rc-local run system-update sysv; do
	rm -f "/lib/systemd/system-generators/systemd-$generator-generator"
done

ip netns add files
ip link add eth0 type veth peer lan netns files
ip -netns files -batch - <<END
link set lo up
link set lan up
address add 10.0.0.5/24 dev lan
END

# The file server's disk is mounted only in its own namespace, where the guest's shutdown leaves it alone.
ip netns exec files unshare --mount sh -eu <<'END'
mount -o sync /dev/vdc /srv
mount -t nfsd nfsd /proc/fs/nfsd
touch /srv/exports /srv/mail
mount --bind /srv/exports /etc/exports
msmtpd --interface=10.0.0.5 --port=587 --auth='zeoraid@example.org,echo SECRET' --command='cat >>/srv/mail; echo >>/srv/mail delivered to' &
echo $! >/run/files.pid
mount -t tmpfs tmpfs /run # hides the guest's rpcbind
END
[ "$nfs" = true ] || ip -netns files rule add sport 2049 blackhole
nsenter --target "$(cat /run/files.pid)" --net --mount sh -ec 'exportfs -ra; rpc.mountd -N 3; rpc.nfsd -N 3 --grace-time 10 4'

RAIDSTORAGE_AGENT=$(echo /dev/vport*) /fixture/agent &
