//go:build long

package zeoclient

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// TestConnectionLostAtEveryMessage cuts the connection at each message in turn. Calls in progress
// must fail with ClassFailure and not hang, and the storage must work again afterwards.
func TestConnectionLostAtEveryMessage(t *testing.T) {
	t.Parallel()
	for _, kill := range []struct {
		name string
		do   func(*fakeConn)
	}{
		{"cut", func(c *fakeConn) { _ = c.nc.Close() }},
		{"garbage", func(c *fakeConn) { c.raw("\x00\x00\x00\x03abc") }},
		{"huge frame", func(c *fakeConn) { c.raw("\x7f\xff\xff\xff....") }},
		{"half a frame", func(c *fakeConn) { c.raw("\x00\x00\x00\x09abc"); _ = c.nc.Close() }},
	} {
		t.Run(kill.name, func(t *testing.T) {
			t.Parallel()
			f := startFake(t)
			s := connectTo(t, f, func(o *Options) { o.MaxFrameBytes = 1 << 30 })
			for n := 0; ; n++ {
				var seen, fired atomic.Int64
				f.setHook(func(c *fakeConn, _ zeowire.Message) bool {
					if seen.Add(1) != int64(n)+1 {
						return false
					}
					fired.Store(1)
					kill.do(c)
					return true
				})
				err := workload(bounded(t), s)
				f.setHook(nil)
				if fired.Load() == 0 {
					if err != nil {
						t.Errorf("nothing went wrong, and yet: %v", err)
					}
					break
				}
				if err != nil && storage.Classify(err) != storage.ClassFailure {
					t.Errorf("message %d: %v is no failure", n, err)
				}
				until(t, "reconnection", func() bool { return workload(bounded(t), s) == nil })
			}
		})
	}
}

func TestHostileReplies(t *testing.T) {
	t.Parallel()
	deep := zeowire.None()
	for range 60 {
		deep = zeowire.Tuple(deep)
	}
	values := []zeowire.Value{
		zeowire.None(), zeowire.Int(-1), zeowire.Text("text"), zeowire.Bytes([]byte("seven..")), zeowire.Tuple(), zeowire.Dict(),
		zeowire.List(zeowire.Int(1)), zeowire.List(zeowire.Dict(zeowire.Entry("oid", zeowire.Int(3)))), deep,
		zeowire.Tuple(zeowire.Bytes(nil), zeowire.Bytes(nil), zeowire.Bytes(nil)),
		zeowire.Tuple(zeowire.None(), zeowire.None(), zeowire.None(), zeowire.None(), zeowire.None()),
	}
	for _, name := range []string{
		zeowire.NewOIDs, zeowire.Vote, zeowire.TPCFinish, zeowire.LoadBefore, zeowire.IteratorStart, zeowire.IteratorNext,
		zeowire.IteratorRecordStart, zeowire.IteratorRecordNext, zeowire.SendBlob, zeowire.UndoLog, zeowire.LastTransaction,
		zeowire.GetInfo, zeowire.Register,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := startFake(t)
			f.hostile = true
			s := connectTo(t, f, nil)
			for _, v := range values {
				f.setHook(func(c *fakeConn, m zeowire.Message) bool {
					if m.Name != name {
						return false
					}
					c.reply(m, v)
					return true
				})
				if name == zeowire.Register || name == zeowire.GetInfo {
					f.cut()
				}
				// The reply may be valid for some calls, but nothing may hang or panic.
				err := workload(bounded(t), s)
				if _, answer := errors.AsType[*storage.NotFoundError](err); err != nil && !answer &&
					storage.Classify(err) != storage.ClassFailure && storage.Classify(err) != storage.ClassRefusal {
					t.Errorf("%v: %v", v, err)
				}
				f.setHook(nil)
				f.cut() // an empty dict is a valid get_info reply, from a server without features
				until(t, "a good connection", func() bool { return workload(bounded(t), s) == nil })
			}
		})
	}
}

// TestCutsAndCancelsAtRandom makes all kinds of calls concurrently, while it cancels calls and cuts
// connections at random. Nothing may hang, panic or leak, and the storage must work afterwards.
func TestCutsAndCancelsAtRandom(t *testing.T) {
	t.Parallel()
	seed := seeded.Seed(t)
	f := startFake(t)
	s := connectTo(t, f, func(o *Options) { o.CacheBytes, o.CallTimeout = 1<<20, 5*time.Second })
	defer s.Subscribe(func(storage.Invalidation) {})()
	var mu sync.Mutex
	random := rand.New(rand.NewPCG(seed, 0))
	f.setHook(func(c *fakeConn, _ zeowire.Message) bool {
		mu.Lock()
		defer mu.Unlock()
		if random.IntN(200) == 0 {
			_ = c.nc.Close()
			return true
		}
		return false
	})
	var wg sync.WaitGroup
	for worker := range 6 {
		wg.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(worker)+1))
			for range 40 {
				ctx, cancel := context.WithCancel(bounded(t))
				if random.IntN(2) == 0 {
					ctx, cancel = context.WithTimeout(ctx, time.Duration(random.IntN(3000))*time.Microsecond)
				}
				err := workload(ctx, s)
				if err != nil && storage.Classify(err) != storage.ClassFailure {
					t.Errorf("%v is no failure", err)
				}
				cancel()
			}
		})
	}
	wg.Wait()
	f.setHook(nil)
	until(t, "reconnection", func() bool {
		err := workload(bounded(t), s)
		if _, previous := errors.AsType[*BehindError](err); previous {
			t.Fatal(err)
		}
		return err == nil
	})
	until(t, "the release of the server's iterators", func() bool { return f.iterators() == 0 })
}
