#!/bin/sh
# Turns new mount, network, UTS and PID namespaces into a machine of docs/setups/plone-catalog.md, which
# lasts until standard input ends. Whatever the machine writes stays in memory.
#
#   boot.sh NAME DISK SOURCE ZEORAID SHARED MODE
#
# DISK is an empty directory, and SOURCE the module's root. SHARED stands for the file server and the
# mail server. MODE, rw or ro, is how the file server exports the backup directory to this machine.
set -eu
name=$1 disk=$2 source=$3 zeoraid=$4 shared=$5 mode=$6
[ $$ = 1 ] # never on the real machine
hostname "$name"
ip link set lo up
mount -t tmpfs tmpfs "$disk"
mkdir -m 700 "$disk/home" # stands for /root, which may hold the interpreter
for top in etc usr var srv mnt; do
	mkdir "$disk/$top" "$disk/$top.work"
	mount -t overlay overlay -o "lowerdir=/$top,upperdir=$disk/$top,workdir=$disk/$top.work" "/$top"
done
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /srv/backup /mnt/backup /run/mail
mount --bind -o "$mode" "$shared/backup" /srv/backup # as the file server sees it
mount --bind -o "$mode" "$shared/backup" /mnt/backup
mount --bind "$shared/mail" /run/mail

# The files of the Debian package, and the alert script. The test runs the package's postinst.
install -D -m 755 "$zeoraid" /usr/bin/zeoraid
install -D -m 644 -t /etc/zeoraid "$source/packaging/debian/zeoraid.conf"
install -D -m 644 -t /usr/lib/systemd/system "$source/packaging/debian/zeoraid.service"
install -D -m 755 -t /usr/local/lib/zeoraid "$source/monitoring/mail.sh"

install -m 755 "$source/tests/interop/testdata/production/sendmail.sh" /usr/sbin/sendmail
echo booted
cat # not exec, so that the shell reaps orphans
