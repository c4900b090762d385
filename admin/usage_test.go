package admin_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// startSlowScan starts a scan of 20 revisions that takes about 20 s, and disconnects from it.
func (r *rig) startSlowScan() admin.Request {
	for range 20 {
		r.commit(r.mirror, storagetest.Pickled(strings.Repeat("x", 1000)))
	}
	q := admin.Request{BytesPerSecond: 1150}
	ctx, cancel := context.WithTimeout(r.t.Context(), 3*time.Second)
	defer cancel()
	if _, err := r.client.Do(ctx, "main", admin.OpUsage, q, nil); !errors.Is(err, context.DeadlineExceeded) {
		r.t.Fatalf("the scan ended early: %v", err)
	}
	return q
}

func (r *rig) usageState() *admin.UsageState {
	r.t.Helper()
	synctest.Wait()
	state, err := r.client.Usage(r.t.Context(), "main")
	if err != nil {
		r.t.Fatal(err)
	}
	return state
}

func TestUsageScanOutlivesItsClientAndCanBeCanceled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		q := r.startSlowScan()
		if state := r.usageState(); state.Running == nil || state.Running.Transactions == 0 || state.Last != nil {
			t.Errorf("during the scan: %+v", state)
		}
		lines := r.must(admin.OpUsage, q)
		if !lines[0].Joined || lines[1].Scan == nil || lines[len(lines)-1].Usage.Total.OldRevisions != 19 {
			t.Errorf("joined scan: %+v", lines)
		}
		r.startSlowScan()
		r.must(admin.OpUsage, admin.Request{Cancel: true})
		if state := r.usageState(); state.Running != nil || state.Last == nil || state.Last.Transactions != 20 {
			t.Errorf("after canceling the second scan: %+v", state)
		}
	})
}

func TestPackRestartsAUsageScan(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		q := r.startSlowScan()
		last := r.commit(r.mirror, storagetest.Pickled(strings.Repeat("y", 5000)))
		if err := r.mirror.Pack(t.Context(), storage.PackOptions{Through: last, GC: true, NoWait: true}); err != nil {
			t.Fatal(err)
		}
		lines := r.must(admin.OpUsage, q)
		if got := lines[len(lines)-1].Usage; !lines[0].Joined || got.Through != last.String() || got.Records != 1 {
			t.Errorf("joined %v: %+v", lines[0].Joined, got)
		}
	})
}

func TestUsageRequestsAreChecked(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(c *admin.Config) { c.Token = "secret" })
	_, err := r.client.Usage(t.Context(), "main")
	if f, _ := errors.AsType[*admin.Failure](err); f == nil || f.Kind != admin.KindForbidden {
		t.Errorf("without the token: %v", err)
	}
	r.client.Token = "secret"
	if _, err := r.client.Usage(t.Context(), "other"); err == nil || !strings.Contains(err.Error(), "other") {
		t.Errorf("unknown mirror: %v", err)
	}
	for op, requests := range map[admin.Op][]admin.Request{
		admin.OpUsage: {{Days: -1}, {OID: "1"}, {Cancel: true, Days: 1}, {NoGC: true}, {NoReferences: true}},
		admin.OpPath:  {{}, {OID: "xyz"}, {OID: "1", Days: 1}, {OID: "1", Cancel: true}},
		admin.OpPack:  {{NoBlobs: true}},
	} {
		for _, q := range requests {
			if f := r.do(op, q)[0].Failure; f == nil || f.Kind != admin.KindInvalid {
				t.Errorf("%s %v: %v", op, q, f)
			}
		}
	}
}

func TestUsageThroughAStandby(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	h.leads("one", h.at["one"])
	standby := h.client("two")
	if end, err := standby.Do(t.Context(), "main", admin.OpUsage, admin.Request{}, nil); err != nil || end.Usage == nil {
		t.Errorf("scan: %+v, %v", end, err)
	}
	if state, err := standby.Usage(t.Context(), "main"); err != nil || state.Last == nil {
		t.Errorf("last result: %+v, %v", state, err)
	}
}
