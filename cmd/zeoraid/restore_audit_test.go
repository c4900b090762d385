//go:build long

package main

import (
	"regexp"
	"testing"

	"github.com/zeoraid/raidstorage/internal/access/localuser"
)

func TestRestoreAndForcedStartAreAudited(t *testing.T) {
	if ranInChild(t) {
		return
	}
	t.Setenv("SUDO_USER", "alice")
	user, _ := localuser.Current()
	d := newTwoDatabases(t)
	wantLog := func(pattern string, flags ...string) {
		t.Helper()
		s, stop := serveMachine(t, d.dir, flags...)
		if stop(); !regexp.MustCompile(pattern).MatchString(s.log.String()) {
			t.Errorf("the log lacks %s:\n%s", pattern, s.log)
		}
	}
	at := d.commitBoth(2).String()
	d.commitBoth(3)
	d.restoreSite(exitClean, "", "-at", at, "-yes")
	wantLog("audit action=restore user=" + user + ` sudo_user=alice command=".* -at ` + at + `.*" outcome=succeeded`)
	wantLog("audit action=force-start user="+user+" sudo_user=alice force=main/a ", "-force", "main/a", "-yes")
}
