#!/bin/sh
# Stands in for msmtp and the mail server: "sendmail -i ADDRESS" appends to the mailbox of ADDRESS.
exec cat >>"/run/mail/$2"
