#!/bin/sh
# Sends mirror events by mail. To use it, add "on-event /path/to/mail.sh" to <raidstorage>.
# It requires a sendmail command. If the service runs with NoNewPrivileges, use a sendmail that
# submits over SMTP, such as msmtp-mta. Mail goes to the address in the server's ZEORAID_MAILTO
# environment variable, or to root. Long lines are folded because mail servers reject them.
PATH=$PATH:/usr/sbin:/usr/lib
sendmail -i "${ZEORAID_MAILTO:-root}" <<END
To: ${ZEORAID_MAILTO:-root}
Subject: zeoraid: $*
MIME-Version: 1.0
Content-Type: text/plain; charset=utf-8
Content-Transfer-Encoding: 8bit

$(printf '%s\n' "$ZEORAID_TEXT" | fold -b -s -w 900)

$ZEORAID_TIME on $(uname -n). For details, run on that host: zeoraid status
END
