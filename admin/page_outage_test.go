package admin_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
)

func TestBackupErrorsStayBelowTheHeadline(t *testing.T) {
	t.Parallel()
	const (
		failure = "upload log/00000001-4da53c11/0331620004444444.tar.zst: permission denied"
		damage  = "base/00000001-cebcd2ed/000000.tar.zst is damaged"
	)
	r := newRig(t, func(cfg *admin.Config) {
		cfg.Backups = func(string) []admin.Backup {
			return []admin.Backup{{Name: "offsite", State: admin.BackupFailing, Reason: failure, Warnings: []string{"backup-failing", "backup-damaged"}}}
		}
	})
	r.mirror.SetWarning(raidstorage.Warning{Kind: "backup-failing", Message: "backup offsite: " + failure})
	r.mirror.SetWarning(raidstorage.Warning{Kind: "backup-damaged", Message: "backup offsite: " + damage})
	_, page := r.ask("GET", "/", "")
	head, rest, _ := strings.Cut(page, `class="tiles"`)
	if !strings.Contains(head, "<h1>Operational, but backup offsite is failing</h1>") || strings.Contains(head, ".tar.zst") {
		t.Errorf("the top of the page:\n%s", head)
	}
	backups, _, _ := strings.Cut(rest, "Last hour")
	for _, detail := range []string{failure[1:], damage} {
		if n := strings.Count(backups, detail); n != 1 {
			t.Errorf("%q is shown %d times with the backups", detail, n)
		}
	}
}

func TestLagDoesNotCountIdleTimeBeforeTheOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		r.commit(r.mirror, "one")
		time.Sleep(3*time.Hour + time.Second) // between two samples
		r.must(admin.OpDisable, admin.Request{Backend: "a"})
		time.Sleep(5 * time.Minute)
		r.commit(r.mirror, "two")
		time.Sleep(15 * time.Second)
		_, page := r.ask("GET", "/", "")
		for _, want := range []string{"<dt>Lag</dt><dd>1 commit, 5 min</dd>", "Replication lag <b>5 min</b>"} {
			if !strings.Contains(page, want) {
				t.Errorf("the page lacks %q", want)
			}
		}
	})
}
