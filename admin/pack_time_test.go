package admin_test

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storagetest"
)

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
