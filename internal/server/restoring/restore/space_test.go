package restore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule O20: A restore reports success, and the resync then fills the disks of the other hosts.
func TestPreviewRefusesWhatAnotherHostHasNoSpaceFor(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		hasBlob, disabled bool
		refusal           string
	}{
		"it lacks the blob":       {refusal: "on host two, the restore needs about"},
		"it has the blob":         {hasBlob: true},
		"its backend is disabled": {disabled: true},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, must := t.Context(), func(errs ...error) {
				t.Helper()
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
			}
			machine := func(name string) (*config.Config, *filestorage.Storage) {
				dir := t.TempDir()
				text := fmt.Sprintf("<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage main>\nstate-dir %s\n"+
					"<filestorage %s>\npath %[1]s/Data.fs\nblob-dir %[1]s/blobs\n</filestorage>\n</raidstorage>\n", dir, name)
				must(os.WriteFile(filepath.Join(dir, "zeo.conf"), []byte(text), 0o600))
				cfg, err := config.Load(filepath.Join(dir, "zeo.conf"), config.Options{})
				db, failed := filestorage.Open(ctx, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs", Durability: filestorage.NoSync})
				must(err, failed)
				t.Cleanup(func() { db.Close() })
				return cfg, db
			}
			here, ours := machine("one")
			there, theirs := machine("two")
			end := storagetest.Transact(t, ours, storage.Meta{}, func(txn storage.Txn) error {
				return storage.StoreBlob(ctx, txn, 1, 0, []byte("cZODB.blob\nBlob\nq\x00.N."), strings.NewReader("blob"))
			})
			_, err := logcopy.Copy(ctx, theirs, ours, false)
			_, disk, unknown := osfile.DiskSpace(ours.Name())
			must(err, unknown)
			for _, db := range []*filestorage.Storage{ours, theirs} {
				path, err := db.BlobPath(ctx, 1, end)
				if must(err, os.Chmod(path, 0o600)); db == ours || test.hasBlob {
					must(os.Truncate(path, disk)) // sparse
				}
			}
			must(theirs.TruncateAfter(ctx, 0, end))

			command, host := net.Pipe()
			var server sync.WaitGroup
			defer server.Wait()
			server.Go(func() { ServeSurvey(ctx, host, there, func(context.Context) Host { return Host{} }) })
			two := &peer{name: "two", conn: command, in: json.NewDecoder(command)}
			m := &Mirror{Name: "main"}
			p := &Plan{Mirrors: []*Mirror{m}, peers: []*peer{two}}
			defer p.Close()
			must(two.exchange(ctx, surveyRequest{}))
			m.Sources = append(localSources(ctx, here, m.Name, here.Storages[0].Kind.(*config.Mirror), 0), two.Sources[m.Name]...)
			m.Chosen, m.target, m.Choice.End = m.Sources[0], m.Sources[0], end
			if test.disabled {
				m.record.Disabled = []string{"two"}
			}
			must(p.measure(ctx))
			if err := p.checkSpace(ctx); (err != nil) != (test.refusal != "") || !strings.Contains(fmt.Sprint(err), test.refusal) {
				t.Errorf("got %v, want %q", err, test.refusal)
			}
			if len(p.Warnings) > 0 {
				t.Errorf("got the warnings %q", p.Warnings)
			}
		})
	}
}
