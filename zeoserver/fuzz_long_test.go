//go:build long

package zeoserver_test

import (
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// FuzzConnection sends arbitrary bytes as a registered client. The server must not panic or hang,
// and must keep serving others.
func FuzzConnection(f *testing.F) {
	srv := serve(f, zeoserver.Config{MaxFrameBytes: 1 << 20, ClientConflictResolution: true, TransactionTimeout: time.Second})
	l, err := net.Listen("unix", filepath.Join(testutil.ShortDir(f), "s")) // TCP would run out of ports
	if err != nil {
		f.Fatal(err)
	}
	srv.alsoServe(f, l)
	for _, enc := range []zeowire.Encoding{zeowire.Pickle, zeowire.Msgpack} {
		for _, calls := range conversations() {
			w := zeowire.Writer{Encoding: enc}
			for i, m := range calls {
				if m.Flag == zeowire.Sync {
					m.ID = zeowire.IntID(int64(i + 2))
				}
				if err := w.Message(m); err != nil {
					f.Fatal(err)
				}
			}
			sent := w.Take()
			f.Add(enc == zeowire.Msgpack, sent)
			for changed := range seeded.Changed(f, 100, sent) {
				f.Add(enc == zeowire.Msgpack, changed)
			}
		}
	}
	witness := srv.connect(f)
	witness.nc.SetDeadline(noDeadline)
	f.Fuzz(func(t *testing.T, msgpack bool, sent []byte) {
		enc := zeowire.Pickle
		if msgpack {
			enc = zeowire.Msgpack
		}
		nc, err := net.Dial("unix", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer nc.Close()
		nc.SetDeadline(time.Now().Add(eventTimeout))
		w := zeowire.Writer{Encoding: enc}
		w.Raw(enc.Handshake())
		w.Message(zeowire.Call(zeowire.IntID(1), "register", text("1"), zeowire.Bool(false)))
		if _, err := nc.Write(append(w.Bytes(), sent...)); err != nil && !closedEarly(err) {
			t.Fatal(err)
		}
		if err := nc.(*net.UnixConn).CloseWrite(); err != nil && !closedEarly(err) {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, nc); err != nil && !closedEarly(err) {
			t.Fatal(err)
		}
		witness.t = t
		witness.must("ping")
		witness.async = nil
		if srv.hasPanicked() {
			t.Fatal(srv.log)
		}
	})
}

func closedEarly(err error) bool {
	return strings.Contains(err.Error(), "reset") || strings.Contains(err.Error(), "broken pipe") ||
		strings.Contains(err.Error(), "not connected")
}
