package remote_test

import (
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestAMirrorOfSeveralHostsPacksExactly: what was linked again after the pack time stays, where
// a mirror with a ZEO server would refuse, and all files hold the same.
func TestAMirrorOfSeveralHostsPacksExactly(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	m := p.leads("one", nil)
	commit := func(oid raidstorage.OID, data string, refs ...raidstorage.OID) raidstorage.TID {
		t.Helper()
		tid, err := mirrortest.Commit(m, oid, storagetest.Pickled(data, refs...))
		if err != nil {
			t.Fatal(err)
		}
		return tid
	}
	commit(0, "root", 1)
	commit(1, "linked again")
	commit(2, "garbage")
	unlinked := commit(0, "root")
	commit(0, "root", 1)
	opts := raidstorage.PackOptions{Through: unlinked, GC: true}
	if e, err := m.EstimatePack(t.Context(), opts); err != nil || e.Objects != 1 {
		t.Errorf("a pack would drop %d objects: %v", e.Objects, err)
	}
	if err := m.Pack(t.Context(), opts); err != nil {
		t.Errorf("pack: %v", err)
	}
	mirrortest.WantData(t, m, 1, storagetest.Pickled("linked again"))
	_, err := m.LoadBefore(t.Context(), 2, raidstorage.MaxTID)
	mirrortest.WantErr[*raidstorage.NotFoundError](t, "garbage", err)
	if r := m.Status().Membership; len(r.InSync) != 2 || len(r.Unpacked) != 0 {
		t.Errorf("the record is %+v", r)
	}
	if err := m.Close(); err != nil {
		t.Error(err)
	}
	p.wantEqualFiles()
}

// TestAHostThatIsLostInAPack comes back, and is packed as the other one was.
func TestAHostThatIsLostInAPack(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	m := p.leads("one", nil)
	for oid := range raidstorage.OID(10) {
		if _, err := mirrortest.Commit(m, oid, storagetest.Pickled("garbage, but for the root")); err != nil {
			t.Fatal(err)
		}
	}
	events := m.Watch(t.Context())
	packed := make(chan error, 1)
	go func() { packed <- m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}) }()
	for e := range events {
		if e.Kind == raidstorage.EventPack && e.Pack.Phase == raidstorage.PackPreparing {
			p.links["two"].cut()
			break
		}
	}
	t.Logf("the pack ended with: %v", <-packed)
	if _, err := mirrortest.Commit(m, 0, storagetest.Pickled("root")); err != nil {
		t.Error(err)
	}
	p.waitInSync(m)
	if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}); err != nil {
		t.Errorf("the next pack: %v", err)
	}
	p.waitInSync(m)
	if err := m.Close(); err != nil {
		t.Error(err)
	}
	p.wantEqualFiles()
}
