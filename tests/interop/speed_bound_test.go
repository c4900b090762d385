//go:build interop && compare

package interop_test

import (
	"bufio"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// answerOnly starts a server that does nothing but reply, and returns its address. As the protocol
// requires, only one client has voted at a time, and a commit is durable before its reply (see
// least). It sends no invalidations, so only the costs of the network, the protocol and the disk
// remain.
func answerOnly(ctx context.Context, t *testing.T) string {
	t.Helper()
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	disk := newMinimalLog(t)
	var clients sync.WaitGroup
	clients.Go(func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			clients.Go(func() {
				defer nc.Close()
				answerClient(nc, disk) // until the client disconnects
			})
		}
	})
	t.Cleanup(func() {
		l.Close()
		clients.Wait()
	})
	return l.Addr().String()
}

func answerClient(nc net.Conn, disk *minimalLog) error {
	in := bufio.NewReaderSize(nc, 16<<10)
	frames := zeowire.NewFrameReader(in, 1<<20)
	out := zeowire.Writer{Encoding: zeowire.Msgpack}
	decoder := zeowire.Decoder{Encoding: zeowire.Msgpack}
	err := out.Raw(zeowire.Msgpack.Handshake())
	record, oids := make([]byte, 250), make([]zeowire.Value, 100)
	for i := range oids {
		oids[i] = zeowire.OID(raidstorage.OID(i + 1))
	}
	voted := false
	defer func() {
		if voted {
			disk.vote.Unlock()
		}
	}()
	for greeted := false; err == nil; {
		if !zeowire.FrameBuffered(in) {
			if _, err = nc.Write(out.Bytes()); err != nil {
				break
			}
			out.Reset()
		}
		var body []byte
		if body, err = frames.Next(); err != nil {
			break
		}
		if !greeted {
			greeted = true
			continue
		}
		var m zeowire.Message
		if m, err = decoder.Message(body); err != nil || m.Flag == zeowire.Async {
			continue
		}
		switch m.Name {
		case zeowire.LoadBefore:
			err = out.LoadReply(m.ID, record, 1, 0)
		case zeowire.NewOIDs:
			err = out.Message(zeowire.ValueReply(m.ID, zeowire.List(oids...)))
		case zeowire.Vote:
			disk.vote.Lock()
			voted = true
			err = out.Message(zeowire.ValueReply(m.ID, zeowire.List()))
		case zeowire.TPCFinish:
			voted = false
			disk.vote.Unlock()
			disk.commit()
			err = out.Message(zeowire.ValueReply(m.ID, zeowire.TID(1)))
		default:
			err = out.Message(zeowire.ValueReply(m.ID, zeowire.None()))
		}
	}
	return err
}

// minimalLog makes commits durable in two files with minimal work. It appends the waiting transactions,
// and fsyncs both files concurrently.
type minimalLog struct {
	t     *testing.T
	files [2]*os.File
	vote  sync.Mutex // held from vote to finish
	turn  sync.Mutex // held during fsync

	mu      sync.Mutex // guards waiting
	waiting *minimalRound
	end     int64 // guarded by turn
}

// minimalRound is one group commit.
type minimalRound struct{ commits int }

func newMinimalLog(t *testing.T) *minimalLog {
	t.Helper()
	l := &minimalLog{t: t, waiting: &minimalRound{}}
	for i := range l.files {
		f, err := os.Create(filepath.Join(t.TempDir(), "least"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		l.files[i] = f
	}
	return l
}

// minimalTxnBytes is the size of a transaction with one object.
const minimalTxnBytes = 400

func (l *minimalLog) commit() {
	l.mu.Lock()
	mine := l.waiting
	mine.commits++
	l.mu.Unlock()
	l.turn.Lock()
	defer l.turn.Unlock()
	l.mu.Lock()
	if l.waiting != mine { // another commit has already synced this round
		l.mu.Unlock()
		return
	}
	l.waiting = &minimalRound{}
	l.mu.Unlock()
	data := make([]byte, mine.commits*minimalTxnBytes)
	var errs [2]error
	var both sync.WaitGroup
	for i, f := range l.files {
		both.Go(func() {
			_, err := f.WriteAt(data, l.end)
			errs[i] = errors.Join(err, syscall.Fdatasync(int(f.Fd())))
		})
	}
	both.Wait()
	if err := errors.Join(errs[:]...); err != nil {
		l.t.Error(err)
	}
	l.end += int64(len(data))
}
