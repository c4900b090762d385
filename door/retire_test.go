package door

import (
	"bytes"
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// committer is a registered ZEO client without timeouts.
type committer struct {
	t       *testing.T
	nc      net.Conn
	out     zeowire.Writer
	replies chan zeowire.Message
	ended   chan struct{}
	oid     storage.OID // of its last store, and the id of that transaction
}

func (w *fakeNetwork) committer(address, handshake string) *committer {
	w.t.Helper()
	nc, err := w.dial(w.t.Context(), "tcp", address)
	if err != nil {
		w.t.Fatal(err)
	}
	c := &committer{t: w.t, nc: nc, replies: make(chan zeowire.Message, 100), ended: make(chan struct{})}
	c.out.Encoding = zeowire.Encoding(handshake[0])
	frames := zeowire.NewFrameReader(nc, 0)
	if _, err := frames.Next(); err != nil {
		w.t.Fatal(err)
	}
	go func() {
		defer close(c.ended)
		for body, err := frames.Next(); err == nil; body, err = frames.Next() {
			decoder := zeowire.Decoder{Encoding: c.out.Encoding}
			if m, err := decoder.Message(bytes.Clone(body)); err == nil && m.IsReply() {
				c.replies <- m
			}
		}
	}()
	w.t.Cleanup(func() { nc.Close() })
	_ = c.out.Raw([]byte(handshake))
	c.send(zeowire.Call(zeowire.IntID(1), zeowire.Register, zeowire.Text("main"), zeowire.Bool(false)))
	c.reply()
	return c
}

// send writes in the background, because a sleeping server's end of a connection has no buffer.
func (c *committer) send(messages ...zeowire.Message) {
	for _, m := range messages {
		_ = c.out.Message(m)
	}
	go c.nc.Write(c.out.Take())
	synctest.Wait()
}

func (c *committer) reply() zeowire.Message {
	c.t.Helper()
	synctest.Wait()
	select {
	case m := <-c.replies:
		return m
	default:
		c.t.Fatal("no reply")
		return zeowire.Message{}
	}
}

func (c *committer) call(method string) zeowire.Message {
	return zeowire.Call(zeowire.IntID(int64(c.oid)*100+int64(len(method))), method, zeowire.Int(int64(c.oid)))
}

// voteCalls returns the calls that create an object and vote.
func (c *committer) voteCalls(oid storage.OID) []zeowire.Message {
	c.oid = oid
	txn, empty := zeowire.Int(int64(oid)), zeowire.Bytes(nil)
	return []zeowire.Message{
		zeowire.AsyncCall(zeowire.TPCBegin, txn, empty, empty, zeowire.Dict(), zeowire.None(), zeowire.Text(" ")),
		zeowire.AsyncCall(zeowire.StoreA, zeowire.OID(oid), zeowire.TID(0), zeowire.Bytes(make([]byte, 3*bufferBytes)), txn),
		c.call(zeowire.Vote),
	}
}

func (c *committer) vote(oid storage.OID) *committer {
	c.t.Helper()
	c.send(c.voteCalls(oid)...)
	c.reply()
	return c
}

func (c *committer) finish() {
	c.t.Helper()
	c.send(c.call(zeowire.TPCFinish))
	c.committed()
}

func (c *committer) committed() {
	c.t.Helper()
	m := c.reply()
	if _, ok := m.Args.TID(); !ok {
		c.t.Fatalf("the finish returned %v", m.Args)
	}
}

// encrypted returns a client that the proxy cannot parse.
func (w *fakeNetwork) encrypted() *client {
	c := w.client()
	within(w.t, "greeted", c.greeted, time.Second)
	go c.Write(append([]byte{0x16, 3, 1, 2}, make([]byte, 512)...))
	synctest.Wait()
	return c
}

func TestAStoppingRelayWaitsOnlyForTransactionsThatHaveVoted(t *testing.T) {
	for _, handshake := range []string{"Z5", "M5", "Z4", "Z3101"} {
		t.Run(handshake, func(t *testing.T) {
			bubble(t, func(w *fakeNetwork) {
				w.serve("one", zeoserver.Config{})
				stop, stopped := w.open(Options{Servers: []string{"one"}})
				done := w.committer("door", handshake).vote(1)
				done.finish()
				aborted := w.committer("door", handshake).vote(2)
				aborted.send(aborted.call(zeowire.TPCAbort))
				voted := w.committer("door", handshake).vote(3)
				stop()
				within(w.t, "dropped", done.ended, time.Millisecond)
				within(w.t, "dropped", aborted.ended, time.Millisecond)
				if _, err := w.dial(w.t.Context(), "tcp", "door"); err == nil {
					w.t.Error("the proxy still listens")
				}
				time.Sleep(stopGrace - time.Second)
				voted.finish()
				within(w.t, "stopped", stopped, time.Millisecond)
			})
		})
	}
}

func TestAStoppingRelayLetsAWaitingVoteProceedButDoesNotWaitForever(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		w.serve("one", zeoserver.Config{})
		stop, stopped := w.open(Options{Servers: []string{"one"}})
		first, second, third := w.committer("door", "Z5").vote(1), w.committer("door", "Z5"), w.committer("door", "Z5")
		second.send(second.voteCalls(2)...)
		third.send(third.voteCalls(3)...)
		stop()
		time.Sleep(time.Second)
		first.finish()
		second.reply()
		within(w.t, "dropped", third.ended, stopGrace/2)
		notYet(w.t, "dropped", second.ended)
		within(w.t, "stopped", stopped, stopGrace/2+time.Millisecond)
	})
}

// Otherwise a client that pipelines its commits would always have voted, also when the time is up.
func TestAStoppingRelayPassesOnNoNewVote(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		w.serve("one", zeoserver.Config{})
		stop, stopped := w.open(Options{Servers: []string{"one"}})
		c := w.committer("door", "Z5").vote(1)
		stop()
		synctest.Wait()
		finish := c.call(zeowire.TPCFinish)
		c.send(append([]zeowire.Message{finish}, c.voteCalls(2)[0], c.call(zeowire.Vote))...)
		c.committed()
		within(w.t, "stopped", stopped, time.Millisecond)
		if len(c.replies) > 0 {
			w.t.Error("the second vote was answered")
		}
	})
}

func TestAVoteSurvivesAPauseOfTheServer(t *testing.T) {
	for name, servers := range map[string][]string{"alone": {"one"}, "replaced": {"one", "two"}} {
		for when, early := range map[string]bool{"finish during the pause": true, "finish much later": false} {
			t.Run(name+", "+when, func(t *testing.T) {
				bubble(t, func(w *fakeNetwork) {
					one, _ := w.serve("one", zeoserver.Config{})
					w.open(Options{Servers: servers})
					voted, waiting := w.committer("door", "Z5").vote(1), w.committer("door", "Z5")
					waiting.send(waiting.voteCalls(2)...)
					w.serve("two", zeoserver.Config{})
					one.sleep()
					if early {
						voted.send(voted.call(zeowire.TPCFinish))
					}
					time.Sleep(limit)
					select {
					case <-waiting.ended:
					default:
						w.t.Error("a vote without a reply delays the failover")
					}
					time.Sleep(silenceGrace - limit - time.Second)
					one.wake()
					if early {
						voted.committed()
					} else {
						time.Sleep(5 * time.Minute)
						voted.finish()
					}
					if name == "replaced" {
						within(w.t, "dropped", voted.ended, time.Millisecond)
						return
					}
					time.Sleep(5 * time.Minute)
					voted.vote(3).finish()
				})
			})
		}
	}
}

func TestAClientThatHasVotedLeavesAServerThatStaysSilent(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		one, _ := w.serve("one", zeoserver.Config{})
		w.open(Options{Servers: []string{"one"}})
		c := w.committer("door", "Z5").vote(1)
		one.sleep()
		defer one.wake()
		within(w.t, "dropped", c.ended, silenceGrace+limit-responseTimeout)
	})
}

func TestAVoteSurvivesTheShutdownOfAHostWhileAnotherAnswers(t *testing.T) {
	for _, finishes := range []bool{true, false} {
		t.Run(map[bool]string{true: "finish", false: "no finish"}[finishes], func(t *testing.T) {
			bubble(t, func(w *fakeNetwork) {
				one, _ := w.serve("one", zeoserver.Config{})
				w.open(Options{Servers: []string{"one", "two"}})
				c := w.committer("door", "Z5").vote(1)
				w.serve("two", zeoserver.Config{})
				go one.server.Shutdown(context.Background())
				time.Sleep(shutdownGrace - time.Second)
				w.committer("door", "Z5").vote(1).finish()
				if finishes {
					c.finish()
				}
				within(w.t, "dropped", c.ended, 3*time.Second)
			})
		})
	}
}

// Another caching proxy refuses a gateway, as a standby does.
func TestAVoteSurvivesTheMoveFromAStandbyToTheLeader(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		one, _ := w.serve("one", zeoserver.Config{})
		w.openAt("standby", Options{Servers: []string{"one"}, CacheBytes: 1 << 20})
		w.open(Options{Servers: []string{"standby", "leader"}, CacheBytes: 1 << 20})
		idle, voted := w.committer("door", "Z5"), w.committer("door", "Z5").vote(1)
		w.mu.Lock()
		w.at["leader"] = one
		w.mu.Unlock()
		within(w.t, "dropped", idle.ended, 2*standbyDelay)
		time.Sleep(2 * shutdownGrace)
		voted.finish()
		within(w.t, "dropped", voted.ended, time.Millisecond)
	})
}

func TestEncryptedConnectionGetsTheFullGracePeriodUnlessTheServerIsSilent(t *testing.T) {
	bubble(t, func(w *fakeNetwork) {
		one := w.greeter("one")
		stop, stopped := w.open(Options{Servers: []string{"one"}})
		c := w.encrypted()
		one.sleep()
		within(w.t, "dropped", c.ended, limit)
		one.wake()
		time.Sleep(time.Second)
		c = w.encrypted()
		stop()
		time.Sleep(stopGrace - time.Second)
		notYet(w.t, "dropped", c.ended)
		within(w.t, "stopped", stopped, 2*time.Second)
	})
}
