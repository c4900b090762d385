package admin_test

import (
	"context"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestDryRunOfAPack(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for i := range 3 {
		r.commit(r.mirror, storagetest.Pickled(fmt.Sprint(i)))
	}
	lines := r.must(admin.OpPack, admin.Request{DryRun: true})
	e := lines[len(lines)-1].Estimate
	if e == nil || e.Objects != 0 || e.Revisions != 2 || e.Bytes <= e.RevisionBytes || len(e.Classes) != 1 || e.Classes[0].Class != "persistent.mapping.PersistentMapping" {
		t.Fatalf("the estimate is %+v", e)
	}
	if h, err := r.mirror.History(t.Context(), 0, 10); err != nil || len(h) != 3 {
		t.Errorf("%d revisions are left, want 3: %v", len(h), err)
	}
	if lines := r.must(admin.OpPack, admin.Request{DryRun: true, Days: 1}); lines[len(lines)-1].Estimate.Revisions != 0 {
		t.Errorf("of what is older than a day: %+v", lines[len(lines)-1])
	}
	lines = r.do(admin.OpPack, admin.Request{DryRun: true, BytesPerSecond: 1})
	if f := lines[len(lines)-1].Failure; f == nil || f.Kind != admin.KindInvalid {
		t.Errorf("with a rate: %+v", f)
	}
	for _, b := range []string{"a", "b"} {
		r.backend(b).Inject(storagetest.Fault{Call: storagetest.CallEstimatePack})
	}
	lines = r.do(admin.OpPack, admin.Request{DryRun: true})
	if end := lines[len(lines)-1]; end.Failure == nil || end.Failure.Kind != admin.KindFailed || !strings.Contains(end.Failure.Text, "estimate pack") || end.Estimate != nil {
		t.Errorf("one that fails: %+v", end)
	}
	for _, b := range r.mirror.Status().Backends {
		if b.State != raidstorage.StateInSync {
			t.Errorf("backend %s is %v", b.Name, b.State)
		}
	}
}

// No backend can estimate the pack, as in a mirror of ZEO servers.
func TestPackDryRunFailsIfNoBackendCanEstimate(t *testing.T) {
	t.Parallel()
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends: []raidstorage.Backend{{Name: "a", Open: func(context.Context) (raidstorage.Storage, error) {
			return struct{ raidstorage.Storage }{memstorage.New("a")}, nil
		}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	s, err := admin.New(admin.Config{Mirrors: map[string]*raidstorage.Mirror{"m": m}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Shutdown(t.Context())
	server := httptest.NewServer(s.Handler())
	defer server.Close()
	end, err := admin.Client{URL: server.URL}.Do(t.Context(), "m", admin.OpPack, admin.Request{DryRun: true}, nil)
	if err != nil || end.Failure == nil || end.Failure.Kind != admin.KindUnsupported || !strings.HasPrefix(end.Failure.Text, "cannot estimate the pack: a dry run requires an in-sync file storage backend") {
		t.Errorf("%+v, %v", end, err)
	}
}

func TestPack(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for i := range 3 {
		r.commit(r.mirror, storagetest.Pickled(fmt.Sprint(i)))
	}
	r.must(admin.OpPack, admin.Request{})
	for name, s := range r.stores {
		n := 0
		for _, err := range s.Iterate(t.Context(), 0, raidstorage.MaxTID) {
			if n++; err != nil {
				t.Fatal(err)
			}
		}
		if n != 1 {
			t.Errorf("backend %s holds %d transactions, want 1", name, n)
		}
	}
	r.backend("b").Inject(storagetest.Fault{Call: storagetest.CallStagePack})
	r.commit(r.mirror, storagetest.Pickled("4"))
	lines := r.do(admin.OpPack, admin.Request{NoGC: true})
	if f := lines[len(lines)-1].Failure; f == nil || f.Kind != admin.KindFailed || !strings.Contains(f.Text, "backend b") {
		t.Errorf("a pack that fails: %+v", f)
	}
}

func TestPackKeepsTheLastDays(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// Two days before this clock is between the second and the third commit.
		clock := func() time.Time { return time.Now().Add(48*time.Hour - 90*time.Second) }
		r := newRig(t, func(c *admin.Config) { c.Clock = clock })
		for i := range 3 {
			r.commit(r.mirror, storagetest.Pickled(fmt.Sprint(i)))
			time.Sleep(time.Minute)
		}
		lines := r.must(admin.OpPack, admin.Request{Days: 2})
		want := "packed to " + raidstorage.TIDFromTime(clock().Add(-48*time.Hour)).String()
		if end := lines[len(lines)-1]; end.Text != want {
			t.Errorf("%q, want %q", end.Text, want)
		}
		if h, err := r.mirror.History(t.Context(), 0, 10); err != nil || len(h) != 2 {
			t.Errorf("%d revisions are left, want 2: %v", len(h), err)
		}
	})
}

func TestAPackOfAllHistoryIncludesTransactionsThatAreSecondsAhead(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(cfg *admin.Config) { cfg.Clock = func() time.Time { return time.Now().Add(-time.Minute) } })
	r.commit(r.mirror, storagetest.Pickled("one"))
	r.commit(r.mirror, storagetest.Pickled("two"))
	r.must(admin.OpPack, admin.Request{})
	if h, err := r.mirror.History(t.Context(), 0, 10); err != nil || len(h) != 1 {
		t.Errorf("%d revisions are left, want 1: %v", len(h), err)
	}
}

func TestPackExplainsTransactionsInTheFuture(t *testing.T) {
	t.Parallel()
	// The clock was three years ahead during the commits, and has been corrected.
	r := newRig(t, func(cfg *admin.Config) { cfg.Clock = func() time.Time { return time.Now().AddDate(-3, 0, 0) } })
	r.commit(r.mirror, storagetest.Pickled("one"))
	last := r.commit(r.mirror, storagetest.Pickled("two"))
	pack := func(q admin.Request) admin.Message {
		lines := r.must(admin.OpPack, q)
		return lines[len(lines)-1]
	}
	advice := "zeoraid pack -to " + last.String() + " -dry-run"
	for _, q := range []admin.Request{{DryRun: true}, {}, {Days: 7}} {
		if end := pack(q); !strings.Contains(end.Hint, "clock was once ahead") || !strings.HasSuffix(end.Hint, advice) {
			t.Errorf("%v: hint %q", q, end.Hint)
		}
	}
	if !strings.Contains(r.page(), advice) {
		t.Error("the page does not explain it")
	}
	if end := pack(admin.Request{Through: admin.TID(last)}); end.Hint != "" || end.Freed == nil || *end.Freed == 0 {
		t.Errorf("following the advice: %+v", end)
	}
}

func TestInvalidPackTimesAreRefused(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	first := r.commit(r.mirror, storagetest.Pickled("one"))
	last := r.commit(r.mirror, storagetest.Pickled("two"))
	tomorrow := admin.TID(raidstorage.TIDFromTime(time.Now().AddDate(0, 0, 1)))
	for _, q := range []admin.Request{{Through: tomorrow}, {Through: admin.TID(last), Days: 1}} {
		if f := r.do(admin.OpPack, q)[0].Failure; f == nil || f.Kind != admin.KindInvalid {
			t.Errorf("%v: %v", q, f)
		}
	}
	if rev, err := r.mirror.LoadBefore(t.Context(), 0, last); err != nil || rev.Serial != first {
		t.Errorf("the first revision: %v, %v", rev.Serial, err)
	}
}

func TestFailedPackNamesTheBackendsThatHaveLostHistory(t *testing.T) {
	t.Parallel()
	for want, failing := range map[string][]string{
		"the history is already removed from a; fix the error, then pack again": {"b"},
		"": {"a", "b"},
	} {
		r := newRig(t, nil)
		r.commit(r.mirror, storagetest.Pickled("old"))
		r.commit(r.mirror, storagetest.Pickled("new"))
		for _, name := range failing {
			r.backend(name).Inject(storagetest.Fault{Call: storagetest.CallStagePack})
		}
		lines := r.do(admin.OpPack, admin.Request{})
		if f := lines[len(lines)-1].Failure; f == nil || f.Hint != want {
			t.Errorf("a pack that fails on %v reports %+v, want the hint %q", failing, f, want)
		}
	}
}
