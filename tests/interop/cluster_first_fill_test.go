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
	for name, releasedHost := range map[string]string{"current": "", "released_target": "two", "released_source": "one"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old := releasedProgram(t, releasedCommit)
			ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
			defer cancel()
			c := newCluster(ctx, t, "one", "two")
			one, two, current := c.hosts[0], c.hosts[1], c.program
			must(t, one.dir(), interpreter(t, "RAIDSTORAGE_PYTHON"), "-c", siteWithUndos)
			original := read(t, one.dir()+"/Data.fs")
			for _, h := range c.hosts {
				if h.name == releasedHost {
					c.program = old
				}
				h.start(ctx)
				c.program = current
			}
			c.awaitHealthy(ctx)
			if !bytes.HasPrefix(read(t, two.dir()+"/Data.fs"), original) {
				t.Error("the log was not copied as bytes")
			}
			const message = "second read has confirmed"
			leader := c.leader(ctx)
			t.Log("the leader is", leader.name)
			within(t, time.Minute, message, func() bool { return strings.Contains(leader.raid.output(), message) })
			if code, text := leader.adminCommand(ctx, "verify", "-blobs"); code != 0 {
				t.Errorf("verify: %d, %s", code, text)
			}
		})
	}
}
