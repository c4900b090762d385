package zeoserver_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestSpooledRecordsAreNotReadableOnTheDisk(t *testing.T) {
	t.Parallel()
	const secret = "a secret"
	dir := t.TempDir()
	c := serve(t, zeoserver.Config{StageMemoryBytes: 1000, TempDir: dir}).connect(t)
	c.stage(1, write{1, 0, strings.Repeat(secret, 20_000)})
	c.call("ping") // the server has handled the store
	if spooled := testutil.OpenFileContents(t, dir); len(spooled) == 0 || bytes.Contains(spooled, []byte(secret)) {
		t.Errorf("the spool has %d bytes, which begin with %.100q", len(spooled), spooled)
	}
}
