//go:build interop

package zeoclient_test

import (
	"context"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// TestALargeCommitMayTakeLongerThanTheTimeouts: a Python server answers nothing while it
// stores the objects of a transaction.
func TestALargeCommitMayTakeLongerThanTheTimeouts(t *testing.T) {
	t.Parallel()
	servers := map[string]*runzeo{"1": startRunzeo(t, shortDir(t), 1, ""), "2": startRunzeo(t, shortDir(t), 1, "")}
	const short = 300 * time.Millisecond // the server needs seconds for this many objects
	m := mirrorOf(t, servers, func(cfg *raidstorage.Config) {
		cfg.Timeouts = raidstorage.Timeouts{Vote: short, Finish: short}
		for i, name := range []string{"1", "2"} {
			opts := zeoclient.Options{Addresses: []string{servers[name].address}, TempDir: t.TempDir(), CallTimeout: short}
			cfg.Backends[i].Open = func(ctx context.Context) (storage.Storage, error) { return zeoclient.Open(ctx, opts) }
		}
	})
	storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error {
		for oid := range storage.OID(30_000) {
			if err := txn.Store(t.Context(), oid, 0, []byte(storagetest.Pickled("one of many"))); err != nil {
				return err
			}
		}
		return nil
	})
	if in := m.Status().Membership.InSync; len(in) != 2 {
		t.Errorf("in sync are %v: %s", in, m.Status().Reason)
	}
}

// TestAServerThatHangsIsOutAfterAFewSeconds: the connection stays, and nobody answers.
func TestAServerThatHangsIsOutAfterAFewSeconds(t *testing.T) {
	t.Parallel()
	servers := map[string]*runzeo{"1": startRunzeo(t, shortDir(t), 1, ""), "2": startRunzeo(t, shortDir(t), 1, "")}
	m := mirrorOf(t, servers, nil)
	storagetest.Commit(t, m, map[storage.OID]string{1: storagetest.Pickled("before")})
	if err := servers["2"].cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	start := time.Now()
	storagetest.Commit(t, m, map[storage.OID]string{2: storagetest.Pickled("after")})
	if took := time.Since(start); took > 20*time.Second { // 30 s are the default deadline
		t.Errorf("the commit took %v", took)
	}
	if in := m.Status().Membership.InSync; len(in) != 1 {
		t.Errorf("in sync are %v", in)
	}
}
