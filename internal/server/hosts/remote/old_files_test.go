//go:build long

package remote_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestOldFilesOfAnotherHostAreListedUntilTheNextPack(t *testing.T) {
	t.Parallel()
	for _, role := range []raidstorage.Role{raidstorage.RoleFull, raidstorage.RoleAsync} {
		t.Run(role.String(), func(t *testing.T) {
			t.Parallel()
			source, err := fileWithBlobs(t)(t.Context())
			noError(t, err)
			m := fillMirror(t, source, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, fileWithBlobs(t))}), 1), role)
			settle := func(what string, oldFiles int) {
				t.Helper()
				testutil.Eventually(t, time.Minute, 5*time.Millisecond, what, func() bool {
					st := m.Status()
					for _, b := range st.Backends {
						room, err := m.AskRoom(t.Context(), b.Name, false)
						if err != nil || b.LastTID != st.LastTID || room.OldFiles == nil || len(*room.OldFiles) != oldFiles {
							return false
						}
					}
					return len(st.Membership.Unpacked) == 0
				})
			}
			for _, earlier := range []bool{false, true} {
				var tids [2]storage.TID
				for i := range tids {
					tids[i], err = mirrorfixture.Commit(m, 0, storagetest.Pickled("root"))
					noError(t, err)
				}
				settle("no old files", 0)
				opts := storage.PackOptions{Through: tids[1], GC: true}
				noError(t, m.Pack(t.Context(), opts))
				settle("the old files of a pack", 2)
				noError(t, m.Pack(olddata.Repeating(t.Context(), true), opts))
				settle("the old files after a repetition", 2)
				if earlier {
					opts.Through = tids[0]
				}
				noError(t, m.Pack(t.Context(), opts))
				settle("the end of the old files", 0)
			}
		})
	}
}
