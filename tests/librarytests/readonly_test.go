package librarytests

import (
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
)

func TestReadOnlyFileStaysReadableWithoutItsName(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(path string) error{
		"removed": os.Remove,
		"renamed": func(path string) error { return os.Rename(path, path+".saved") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEnv(t, readOnlyFile(t))
			tid := e.commit(objects{1: "a"})
			testutil.Must(t, e.owner.Close())
			testutil.Must(t, lose(e.user.Name()))
			e.equal("view", e.view(e.user, 1, 1), objects{1: "a"})
			feed := e.follow(0)
			feed.want(tid)
			backup := memstorage.New("copy")
			must(e.copyTo(backup))(t)
			e.equal("copy", e.view(backup, 1, 1), objects{1: "a"})
			if err := e.user.(*filestorage.Storage).Follow(e.ctx); err == nil {
				t.Error("the storage's own Follow does not report the missing file")
			}

			e.commitTo(openFile(t, e.user.Name(), false), objects{2: "another database"})
			feed.wantError(isRolledBack)
		})
	}
}
