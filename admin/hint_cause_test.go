package admin_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestBackendHintFollowsTheCauseAndNotItsText(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		hint := func() string { return r.server.Status().Mirrors[0].Backends[1].Hint }
		r.commit(r.mirror, "shared")
		r.opened["b"].Inject(storagetest.Fault{Call: storagetest.CallVote, Err: errors.New("the disk with rollback support has failed")})
		r.commit(r.mirror, "ours")
		synctest.Wait()
		if got := hint(); !strings.HasSuffix(got, "recover b -wait") {
			t.Errorf("after an ordinary fault: %s", got)
		}
		<-time.After(time.Minute) // simulated time; past every tid that the mirror has reserved
		r.commit(r.stores["b"], "theirs")
		r.do(admin.OpRecover, admin.Request{Backend: "b", Wait: true})
		if got := hint(); !strings.HasSuffix(got, "recover b -rollback -wait") {
			t.Errorf("after a divergence: %s", got)
		}
	})
}

func TestPackThatNeedsTheBackupOffersToIgnoreIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		open := func(context.Context) (raidstorage.Storage, error) { return memstorage.New("a"), nil }
		m, err := raidstorage.Open(t.Context(), raidstorage.Config{
			Membership: &raidstorage.MemoryRegister{},
			Backends:   []raidstorage.Backend{{Name: "a", Open: open}},
			PackLimit:  func() (raidstorage.TID, error) { return 0, errors.New("store unreachable") },
		})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		r := newRig(t, func(c *admin.Config) { c.Mirrors["main"] = m })
		r.commit(m, "one")
		lines := r.do(admin.OpPack, admin.Request{})
		if end := lines[len(lines)-1]; end.Failure == nil || !strings.Contains(end.Failure.Hint, "-days 0 -ignore-backup") || end.PackTime == 0 {
			t.Errorf("got %+v, with the failure %+v", end, end.Failure)
		}
	})
}
