//go:build interop

package zeoclient_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// After a vote on a full disk, Python's server cannot report the end of its log. The client must
// still open it once there is space, and read the correct log.
func TestServerWhoseDiskWasFullCanBeOpened(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1000, 2 << 20} { // Python's server behaves differently for files above 1 MiB
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			t.Parallel()
			server := startRunzeo(t, t.TempDir(), 1, "")
			opts := server.options(t)
			var tids []storage.TID
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			commit := func(s *zeoclient.Storage, size int) error {
				txn, err := s.Begin(ctx, storage.Meta{})
				if err != nil {
					t.Fatal(err)
				}
				if err := txn.Store(ctx, storage.OID(len(tids)), 0, make([]byte, size)); err != nil {
					t.Fatal(err)
				}
				if _, err := txn.Vote(ctx); err != nil {
					return err
				}
				tid, err := txn.Finish(ctx)
				if err != nil {
					t.Fatal(err)
				}
				tids = append(tids, tid)
				return nil
			}
			open := func() *zeoclient.Storage {
				s, err := zeoclient.Open(ctx, opts)
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { s.Close() })
				return s
			}
			s := open()
			for _, n := range []int{size, 10} {
				if err := commit(s, n); err != nil {
					t.Fatal(err)
				}
			}
			info, err := os.Stat(filepath.Join(server.dir, "1.fs"))
			if err != nil {
				t.Fatal(err)
			}
			server.limitFiles(t, info.Size()+10) // less than an empty transaction takes
			if err := commit(s, 500); err == nil || !strings.Contains(err.Error(), "File too large") {
				t.Fatalf("a vote on a full disk returns %v", err)
			}
			s.Close()
			if _, err := zeoclient.Open(ctx, opts); err == nil {
				t.Fatal("the server could be opened while its disk was full: this test proves nothing")
			}
			server.limitFiles(t, -1)
			s = open()
			if err := commit(s, 10); err != nil {
				t.Fatal(err)
			}
			var got []storage.TID
			for txn, err := range s.Iterate(ctx, tids[0], storage.MaxTID) {
				if err != nil {
					t.Fatal(err)
				}
				got = append(got, txn.TID)
			}
			if fmt.Sprint(got) != fmt.Sprint(tids) {
				t.Errorf("the log has %v, want %v", got, tids)
			}
		})
	}
}

// limitFiles simulates a full disk by limiting the size of the server's files. A negative size
// removes the limit.
func (r *runzeo) limitFiles(t testing.TB, bytes int64) {
	t.Helper()
	const script = "import resource, sys; resource.prlimit(int(sys.argv[1]), resource.RLIMIT_FSIZE, (int(sys.argv[2]), -1))"
	out, err := exec.Command(testutil.Python(t), "-I", "-S", "-c", script, fmt.Sprint(r.cmd.Process.Pid), fmt.Sprint(bytes)).CombinedOutput()
	if err != nil {
		t.Fatalf("prlimit: %v\n%s", err, out)
	}
}
