package blobstore

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestReadOnlyStoreChecksReadsAgainstEitherTable(t *testing.T) {
	for _, state := range []string{"current", "released", "foreign", "unconfirmed"} {
		t.Run(state, func(t *testing.T) {
			a, _ := pair(t, "good")
			overwrite(t, a.path(), "evil")
			opts := a.opts
			opts.ReadOnly, opts.IgnoreSums = true, state == "foreign"
			switch state {
			case "released":
				testutil.Must(t, os.Rename(a.dir.table.path(), filepath.Join(a.Dir(), blobdir.ReleasedSums)))
			case "unconfirmed":
				testutil.Must(t, Distrust(t.Context(), opts.DataFile, "", false))
			}
			s, err := Open(t.Context(), a.Dir(), opts)
			testutil.Must(t, err)
			_, refusal := read(t.Context(), s, one)
			_, err = read(heal.ForCopy(t.Context()), s, one)
			if state == "current" || state == "released" {
				wantError[*heal.ConfinedError](t, refusal)
				wantError[*heal.DamagedBlobError](t, err)
			} else {
				testutil.Must(t, refusal)
				testutil.Must(t, err)
			}
		})
	}
}

func TestFollowerWithOutdatedSumsIsASource(t *testing.T) {
	a, follower := pair(t, "converted")
	var outdated sums
	outdated.add([]byte("original"))
	follower.outside = true
	testutil.Must(t, follower.dir.table.put(one, outdated.with(unconfirmed)))
	overwrite(t, a.path(), "convertex")
	testutil.Must(t, a.Verify(t.Context(), one.OID, one.TID))
	a.want(t, "converted", heal.Repaired)
}

func TestDamagedReplacementHasItsSumsBeforeItsName(t *testing.T) {
	source, _ := pair(t, "good")
	source.others = nil
	overwrite(t, source.path(), "evil")
	blob, err := source.Open(heal.ForCopy(t.Context()), one.OID, one.TID)
	testutil.Must(t, err)
	defer blob.Close()
	sum, _ := storage.SumBlob(t.Context(), strings.NewReader("evil"))
	target := new(replica).start(t, t.TempDir())
	staged, err := target.StageRepair(t.Context(), one.OID, one.TID, sum, blob)
	testutil.Must(t, err)
	table, inTime := target.dir.table, false
	table.durable, table.syncFile = true, func(*os.File) error {
		inTime = !osfile.Exists(target.path())
		return nil
	}
	_, err = staged.Place(t.Context(), "")
	if testutil.Must(t, err); !inTime || table.get(one.lost()) == nil {
		t.Error("a crash could leave the damage without its sums")
	}
}
