//go:build long

package running_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestDamagedNotesBesideADataFileAreRewritten(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"standalone", "leader"} {
		t.Run(role, func(t *testing.T) {
			c := newConversion(t, asMirror)
			path, serve := filepath.Join(c.dir, "main.fs.notes"), c.serveSingle
			if role == "leader" {
				c.must(adopt(t, c.host, c.etcd))
				c.must(os.Remove(path)) // so that the first write of the term shows
				serve = c.lead
			}
			awaitIntact := func() {
				testutil.Eventually(t, time.Minute, 20*time.Millisecond, "intact notes", func() bool {
					text, _ := statefile.ReadText(path, new(any))
					return strings.Contains(string(text), `"other"`)
				})
			}
			serve(func(*raidstorage.Mirror) {
				for range 2 { // a leader may have a write pending at first
					awaitIntact()
					c.must(os.WriteFile(path, []byte("damaged"), 0o600))
				}
				awaitIntact()
			})
			c.leaveCluster()
			c.serveSingle(c.keepsObject)
		})
	}
}
