#!/bin/sh
# Stands in for systemd. It runs the unit's command as the unit's user, with its umask and environment.
set -eu
unit() { cat /usr/lib/systemd/system/zeoraid.service /etc/systemd/system/zeoraid.service.d/*.conf 2>/dev/null | sed -n "s/^$1=//p"; }
case "$*" in
daemon-reload) ;;
"enable --now zeoraid" | "start zeoraid")
	install -d -o "$(unit User)" -g "$(unit Group)" "/run/$(unit RuntimeDirectory)"
	umask "$(unit UMask)"
	cd /
	setsid env $(unit Environment) setpriv --reuid "$(unit User)" --regid "$(unit Group)" --init-groups --no-new-privs \
		$(unit ExecStart) </dev/null >>/run/log 2>&1 &
	echo $! >/run/pid
	;;
*)
	echo "unexpected: systemctl $*" >&2
	exit 1
	;;
esac
