package mirrortests

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// lateBlobs is a mirror whose blobs from object 20 on are recorded as lost on all backends.
type lateBlobs struct {
	*disks
	oids  []raidstorage.OID
	tids  []raidstorage.TID
	files []string // the paths of the blobs in the first backend
}

func withLateBlobs(t *testing.T, count int, roles []raidstorage.Role, test func(*testing.T, *lateBlobs)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := &lateBlobs{disks: newDisks(t, len(roles))}
		l.cfg.AutoRecover, l.cfg.RetryMin, l.cfg.RetryMax = raidstorage.AutoRecoverOn, time.Second, time.Second
		for i, role := range roles {
			l.cfg.Backends[i].Role = role
		}
		for i := range count {
			l.oids = append(l.oids, raidstorage.OID(20+i))
		}
		l.m = mirrorfixture.Open(t, l.cfg)
		l.tids = l.blobs(l.m, l.oids...)
		idle(5 * time.Second)
		for i, oid := range l.oids {
			l.files = append(l.files, l.blobFile(0, oid, l.tids[i]))
			for backend := range roles {
				l.lose(backend, oid, l.tids[i])
			}
		}
		verify(t, l.m, raidstorage.VerifyOptions{})
		l.wantMissing("missing on one or more backends")
		test(t, l)
	})
}

func twoFull() []raidstorage.Role {
	return []raidstorage.Role{raidstorage.RoleFull, raidstorage.RoleFull}
}

// arrive puts blob i into the first backend, as a late rsync does.
func (l *lateBlobs) arrive(i int) {
	l.t.Helper()
	if err := os.WriteFile(l.files[i], []byte("blob "+l.oids[i].String()), 0o600); err != nil {
		l.t.Fatal(err)
	}
}

func (l *lateBlobs) restart() {
	l.t.Helper()
	if err := l.m.Close(); err != nil {
		l.t.Fatal(err)
	}
	l.m = mirrorfixture.Open(l.t, l.cfg)
}

// wantMissing checks that the warning contains text. If text is empty, it expects no warning and no
// lost blobs in the record.
func (d *disks) wantMissing(text string) {
	d.t.Helper()
	st := d.m.Status()
	i := slices.IndexFunc(st.Warnings, func(w raidstorage.Warning) bool { return w.Kind == raidstorage.WarningBlobsMissing })
	if text == "" && (i >= 0 || st.Membership.LostBlobs != nil) || text != "" && (i < 0 || !strings.Contains(st.Warnings[i].Message, text)) {
		d.t.Errorf("warnings are %v and the record has %+v, want %q", st.Warnings, st.Membership.LostBlobs, text)
	}
}

func TestALateBlobWaitsForABackendThatIsAway(t *testing.T) {
	t.Parallel()
	withLateBlobs(t, 1, twoFull(), func(t *testing.T, l *lateBlobs) {
		if err := l.m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		l.arrive(0)
		idle(time.Minute)
		verify(t, l.m, raidstorage.VerifyOptions{})
		l.restart()
		l.wantMissing("1 blob file is")
		if err := l.m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		idle(time.Minute)
		wantBlob(t, l.storage("b2"), l.oids[0], l.tids[0])
		l.wantMissing("")
	})
}

func TestABlobThatIsStillArrivingIsNotCopied(t *testing.T) {
	t.Parallel()
	withLateBlobs(t, 1, twoFull(), func(t *testing.T, l *lateBlobs) {
		for size := range 70 {
			if err := os.WriteFile(l.files[0], make([]byte, size), 0o600); err != nil {
				t.Fatal(err)
			}
			idle(time.Second)
		}
		l.wantMissing("1 blob file is")
		l.arrive(0)
		idle(time.Minute)
		wantBlob(t, l.storage("b2"), l.oids[0], l.tids[0])
		l.wantMissing("")
	})
}

func TestAPackClearsTheWarningOfBlobsThatItRemoves(t *testing.T) {
	t.Parallel()
	withLateBlobs(t, 1, twoFull(), func(t *testing.T, l *lateBlobs) {
		last, err := mirrorfixture.Commit(l.m, l.oids[0], storagetest.Pickled("no blob any more"))
		if err == nil {
			err = l.m.Pack(t.Context(), raidstorage.PackOptions{Through: last})
		}
		if err != nil {
			t.Fatal(err)
		}
		idle(time.Minute)
		l.wantMissing("")
	})
}

func TestABlobThatAReadMissesIsRestoredOrReported(t *testing.T) {
	t.Parallel()
	for _, auto := range []raidstorage.AutoRecover{raidstorage.AutoRecoverOn, raidstorage.AutoRecoverOff} {
		synctest.Test(t, func(t *testing.T) {
			d := newDisks(t, 2)
			d.cfg.AutoRecover = auto
			d.m = mirrorfixture.Open(t, d.cfg)
			tid := d.blobs(d.m, 20)[0]
			idle(time.Second)
			d.lose(0, 20, tid)
			wantBlob(t, d.m, 20, tid)
			wantBlob(t, d.m, 20, tid)
			idle(time.Minute)
			if auto == raidstorage.AutoRecoverOff {
				d.wantMissing("1 blob file is")
				verify(t, d.m, raidstorage.VerifyOptions{})
			}
			wantBlob(t, d.storage("b1"), 20, tid)
			d.wantMissing("")
		})
	}
}
