//go:build interop

package zeoclient_test

import (
	"bufio"
	"context"
	"errors"
	"net"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// These benchmarks use Python's server with a FileStorage.

func BenchmarkPythonLoadBefore(b *testing.B) {
	benchmarkLoads(b, startRunzeo(b, testutil.ShortDir(b), 1, "msgpack true").options(b))
}

func BenchmarkPythonCommit(b *testing.B) {
	benchmarkCommits(b, startRunzeo(b, testutil.ShortDir(b), 1, "msgpack true").options(b))
}

// fillStep is the distance between tids.
const fillStep = storage.TID(1 << 32)

// BenchmarkPythonFill copies single-object transactions to Python's server, as a recovery does, and
// compares that with sending raw messages.
func BenchmarkPythonFill(b *testing.B) {
	record := make([]byte, 200)
	copy(record, blobRecord)
	b.Run("recovery", func(b *testing.B) {
		s := open(b, startRunzeo(b, testutil.ShortDir(b), 1, "").options(b))
		defer s.Close()
		var wait func(context.Context) error
		tid := storage.TID(0)
		for b.Loop() {
			tid += fillStep
			txn, err := s.Begin(b.Context(), storage.Meta{TID: tid})
			if err == nil {
				err = txn.Restore(b.Context(), storage.Record{OID: storage.OID(tid / fillStep), TID: tid, Data: record})
			}
			if err == nil {
				_, err = txn.Vote(b.Context())
			}
			before := wait
			if err == nil {
				wait, err = txn.(storage.FinishSender).SendFinish(b.Context())
			}
			if err == nil && before != nil {
				err = before(b.Context())
			}
			if err != nil {
				b.Fatal(err)
			}
		}
		if err := wait(b.Context()); err != nil {
			b.Fatal(err)
		}
		b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "txns/s")
	})
	b.Run("only sent, votes waited for", func(b *testing.B) { sendOnly(b, record, true) })
	b.Run("only sent", func(b *testing.B) { sendOnly(b, record, false) })
}

// sendOnly sends raw transactions to Python's server. A real client must wait for the vote before
// it sends the finish, or the server could finish a transaction that it has not written. The
// variant that waits for votes is therefore the upper bound for a recovery.
func sendOnly(b *testing.B, record []byte, votes bool) {
	opts := startRunzeo(b, testutil.ShortDir(b), 1, "").options(b)
	nc, err := net.Dial("unix", opts.Addresses[0])
	if err != nil {
		b.Fatal(err)
	}
	defer nc.Close()
	frames := zeowire.NewFrameReader(bufio.NewReader(nc), 0)
	body, err := frames.Next()
	if err != nil {
		b.Fatal(err)
	}
	encoding, err := zeowire.ParseAnnouncement(body)
	if err != nil {
		b.Fatal(err)
	}
	w := &zeowire.Writer{Encoding: encoding}
	register := zeowire.Call(zeowire.IntID(1), zeowire.Register, zeowire.Text(opts.Storage), zeowire.Bool(false))
	if err := errors.Join(w.Raw(encoding.Handshake()), w.Message(register)); err != nil {
		b.Fatal(err)
	}
	decoder := zeowire.Decoder{Encoding: encoding}
	until := func(id int64) error { // waits for the reply to a call
		for {
			body, err := frames.Next()
			if err != nil {
				return err
			}
			m, err := decoder.Message(body)
			if err != nil {
				return err
			}
			if e, failed := m.Exception(); failed {
				return errors.New(e.Class)
			}
			if got, _ := m.ID.Int(); m.IsReply() && got == id {
				return nil
			}
		}
	}
	flush := func() error {
		_, err := nc.Write(w.Bytes())
		w.Reset()
		return err
	}
	n := int64(b.N)
	b.ResetTimer()
	ended := make(chan error, 1)
	if !votes {
		go func() { ended <- until(2*n + 1) }()
	}
	for i := range n {
		id, tid := zeowire.Int(i), zeowire.TID(fillStep*storage.TID(i+1))
		err := errors.Join(
			w.Message(zeowire.AsyncCall(zeowire.TPCBegin, id, zeowire.Bytes(nil), zeowire.Bytes(nil), zeowire.Dict(), tid, zeowire.Text(" "))),
			w.Message(zeowire.AsyncCall(zeowire.RestoreA, zeowire.OID(storage.OID(i+1)), tid, zeowire.Bytes(record), zeowire.None(), id)),
			w.Message(zeowire.Call(zeowire.IntID(2*i+2), zeowire.Vote, id)))
		if err == nil && votes {
			if err = flush(); err == nil {
				err = until(2*i + 2)
			}
		}
		if err == nil {
			err = w.Message(zeowire.Call(zeowire.IntID(2*i+3), zeowire.TPCFinish, id)) // sent with the next transaction
		}
		if err == nil && (w.Len() > 64<<10 || i == n-1) {
			err = flush()
		}
		if err != nil {
			b.Fatal(err)
		}
	}
	if votes {
		ended <- until(2*n + 1)
	}
	if err := <-ended; err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(float64(n)/b.Elapsed().Seconds(), "txns/s")
}
