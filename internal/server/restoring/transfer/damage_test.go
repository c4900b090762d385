package transfer

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestCopiesCarryTheDamageMark(t *testing.T) {
	dir := t.TempDir()
	from, store := file(dir, "db"), archive.Dir(filepath.Join(dir, "archive"))
	_, err := archive.Init(t.Context(), store, archive.Options{})
	testutil.Must(t, err)
	source := create(t, from)
	tid := put(t, source, 0, "root") + 1
	storagetest.Transact(t, source, storage.Meta{TID: tid, Extension: checksum.MarkDamaged(uint64(tid), nil)}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), 1, 0, []byte(storagetest.Pickled("damaged")))
	})
	put(t, source, 2, "later")
	for _, to := range []location.Location{file(dir, "copy"), {Kind: location.Archive, Target: store.Name()}, file(dir, "restored")} {
		job, warnings := newJob(from, to), ""
		job.Warn = func(text string) { warnings += text }
		if _, err := Run(t.Context(), job); err != nil || !strings.Contains(warnings, "damaged transactions") {
			t.Fatalf("copy to %v: %v; warnings: %q", to, err, warnings)
		}
		from = to
	}
	restored := create(t, from)
	wantSameObjects(t, restored, source)
	if v, err := compare.FirstVersion(restored.Iterate(t.Context(), tid, tid)); err != nil || !v.Damaged {
		t.Errorf("the mark is lost (%v)", err)
	}
}
