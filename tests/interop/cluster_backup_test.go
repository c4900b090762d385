//go:build interop

package interop_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// After the leader is killed, the next one continues the same timeline.
func TestClusterBackupContinuesAfterFailover(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	c := newCluster(ctx, t, "one", "two")
	dir := filepath.Join(c.dir, "archive")
	must(t, c.dir, c.program, "backup", "init", dir)
	text, err := os.ReadFile(c.conf)
	if err == nil {
		err = os.WriteFile(c.conf, []byte(strings.Replace(string(text), "</raidstorage>", "<backup b>\nurl "+dir+"\ninterval 100ms\n</backup>\n</raidstorage>", 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range c.hosts {
		h.start(ctx)
	}
	c.awaitHealthy(ctx)
	commitAndAwait := func(oid storage.OID) (b admin.Backup) {
		s, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{c.leader(ctx).zeo}})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		tid, err := storage.Update(ctx, s, storage.Meta{}, func(txn storage.Txn) error {
			return txn.Store(ctx, oid, 0, []byte("cpersistent.mapping\nPersistentMapping\n.N."))
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, h := range c.hosts { // a standby reports the leader's backups
			within(t, time.Minute, "the commit to be archived", func() bool {
				if h.raid == nil {
					return true
				}
				out, _, _ := output(t, c.dir, c.program, "backup", "status", "-json", "-admin", h.admin)
				return json.Unmarshal([]byte(out), &b) == nil && b.RestorableThrough == admin.TID(tid)
			})
		}
		return b
	}
	before := commitAndAwait(0)
	c.leader(ctx).kill(ctx)
	if after := commitAndAwait(1); after.RestorableFrom != before.RestorableFrom {
		t.Errorf("restorable from %v, want %v", after.RestorableFrom, before.RestorableFrom)
	}
	c.stopAll(ctx)
	if out := must(t, c.dir, c.program, "backup", "status", dir); strings.Count(out, "timeline of") != 1 {
		t.Errorf("want one timeline:\n%s", out)
	}
	if out := must(t, c.dir, c.program, "backup", "verify", "-full", dir); !strings.Contains(out, "restored 2 transactions") {
		t.Error(out)
	}
}
