//go:build interop

package interop_test

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"
)

// siteWithUndos writes a packed database with blobs, whose last transaction has two records of one object.
const siteWithUndos = `
import ZODB, ZODB.blob, transaction
db = ZODB.DB("Data.fs", blob_dir="blobs")
for i in range(12):
    with db.transaction() as c:
        c.root()["text"] = str(i) * 30000
        if i < 8:
            c.root()[i] = ZODB.blob.Blob(b"photo" * 10000 * i)
    if i == 4:
        db.pack()
db.undoMultiple([t["id"] for t in db.undoLog(0, 2)])
transaction.commit()
db.close()
`

func TestFirstFillBetweenVersions(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		released string // the host that runs version 0.7.0
		message  string
	}{
		"current":         {"", "second read has confirmed"},
		"released_target": {"two", "second read has confirmed"},
		"released_source": {"one", "backends were compared"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old := releasedProgram(t, hiddenSumsCommit)
			ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
			defer cancel()
			c := newCluster(ctx, t, "one", "two")
			one, two, current := c.hosts[0], c.hosts[1], c.program
			must(t, one.dir(), interpreter(t, "RAIDSTORAGE_PYTHON"), "-c", siteWithUndos)
			original := read(t, one.dir()+"/Data.fs")
			for _, h := range c.hosts {
				if h.name == row.released {
					c.program = old
				}
				h.start(ctx)
				c.program = current
			}
			c.awaitHealthy(ctx)
			if asBytes := bytes.HasPrefix(read(t, two.dir()+"/Data.fs"), original); asBytes == (row.released == "one") {
				t.Errorf("copied as bytes: %v", asBytes)
			}
			leader, message := c.leader(ctx), row.message
			if leader.name == row.released {
				message = "backends were compared"
			}
			t.Log("the leader is", leader.name)
			within(t, time.Minute, message, func() bool { return strings.Contains(leader.raid.output(), message) })
			if code, text := leader.adminCommand(ctx, "verify", "-blobs"); code != 0 {
				t.Errorf("verify: %d, %s", code, text)
			}
		})
	}
}
