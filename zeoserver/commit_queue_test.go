package zeoserver_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// singleMirror opens a mirror of one backend, which it also returns.
func singleMirror(t *testing.T) (*raidstorage.Mirror, *storagetest.FaultyStorage) {
	t.Helper()
	backend := storagetest.Faulty(memstorage.New("a"))
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends:   []storage.Backend{{Name: "a", Open: func(context.Context) (storage.Storage, error) { return backend, nil }}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m, backend
}

// A warning is public, so it must not name the client.
func TestAClientThatBlocksOthersIsNamedOnlyInTheLog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, _ := singleMirror(t)
		for _, served := range []storage.Storage{mirror, memstorage.New("plain")} {
			var ahead atomic.Int64
			srv := serveOnPipes(t, zeoserver.Config{
				Storages: map[string]storage.Storage{"1": served},
				Clock:    func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) },
			})
			warnings := func() string {
				if served != mirror {
					if log := srv.log.String(); !strings.Contains(log, "warning cleared") {
						return strings.ReplaceAll(log, `\"`, `"`)
					}
				}
				for _, w := range mirror.Status().Warnings {
					return w.Message
				}
				return ""
			}
			holder, other := srv.connect(t), srv.connect(t)
			holder.queue("set_client_label", text("instance 1"))
			holder.stage(1, write{1, 0, "holder"})
			holder.must("vote", number(1))
			other.stage(1, write{2, 0, "other"})
			vote := other.begin("vote", number(1))
			name := holder.nc.LocalAddr().String() + ` (label "instance 1")`
			srv.until(t, "a waiting vote", func(st zeoserver.Status) bool { return st.Waiting == 1 && st.LockHolder == name })
			ahead.Store(int64(30 * time.Second))
			srv.until(t, "a warning", func(zeoserver.Status) bool {
				return strings.Contains(warnings(), "a client has held the commit lock")
			})
			for _, private := range []string{holder.nc.LocalAddr().String(), "instance 1"} {
				if public := fmt.Sprint(mirror.Status().Warnings); strings.Contains(public, private) {
					t.Errorf("the warning shows %q: %s", private, public)
				}
			}
			if !regexp.MustCompile(`client blocks the commits of others.*instance 1`).MatchString(srv.log.String()) {
				t.Errorf("the log does not name the client:\n%s", srv.log.String())
			}

			holder.must("tpc_finish", number(1))
			if _, e := other.wait(vote); e != nil {
				t.Fatal(e)
			}
			ahead.Store(int64(time.Hour)) // the other client holds the lock now, but blocks no one
			srv.until(t, "no warning", func(zeoserver.Status) bool { return warnings() == "" })
		}
	})
}

// zeo-nagios exits with 1 for an entry without a last transaction, and prints its name.
func TestRUOKReportsAFailedMirror(t *testing.T) {
	t.Parallel()
	mirror, backend := singleMirror(t)
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": mirror}})
	c := srv.connect(t)
	c.commit(write{1, 0, "one"})
	faults := func() (names string) {
		nc := rawDial(t, srv)
		frames := zeowire.NewFrameReader(bufio.NewReader(nc), 0)
		frames.Next()
		writeFrame(t, nc, zeowire.RUOK())
		var got map[string]map[string]any
		if body, err := frames.Next(); err != nil || json.Unmarshal(body, &got) != nil {
			t.Fatalf("%s, %v", body, err)
		}
		for name, fields := range got {
			if fields["last-transaction"] == "0000000000000000" && len(fields) == len(got["1"]) {
				names += name
			}
		}
		return names
	}
	if got := faults(); got != "" {
		t.Errorf("a working mirror has the fault %q", got)
	}
	backend.CutOff()
	c.stage(2, write{2, 0, "two"})
	c.begin("vote", number(2))
	srv.until(t, "a failed mirror", func(st zeoserver.Status) bool { return st.Failed })
	if got := faults(); !strings.HasPrefix(got, "1: MIRROR FAILED") {
		t.Errorf("a failed mirror has the fault %q", got)
	}
}
