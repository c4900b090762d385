package door

import (
	"bytes"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

func TestRelayTracksTheTransactionStateOfAClient(t *testing.T) {
	t.Parallel()
	id, long := zeowire.IntID, zeowire.Bytes(bytes.Repeat([]byte("vote.reply"), 1000))
	call := func(n int64, method string, txn int64) zeowire.Message {
		return zeowire.Call(id(n), method, zeowire.Int(txn<<40))
	}
	reply := func(n int64) zeowire.Message { return zeowire.ValueReply(id(n), zeowire.None()) }
	steps := []struct {
		m    zeowire.Message
		want stake
	}{
		{zeowire.AsyncCall(zeowire.StoreBlobChunk, zeowire.Text("vote")), stakeNone},
		{zeowire.AsyncCall(zeowire.StoreBlobChunk, long), stakeNone},
		{call(1, zeowire.Vote, 1), stakeVoting},
		{zeowire.ValueReply(zeowire.LoadID(1, 1), long), stakeVoting},
		{zeowire.ErrorReply(id(1), zeowire.KeyError(long)), stakeNone},
		{call(2, zeowire.Vote, 2), stakeVoting},
		{zeowire.ValueReply(id(2), long), stakeVoted},
		{call(3, zeowire.TPCAbort, 1), stakeVoted},
		{call(4, zeowire.TPCFinish, 2), stakeVoted},
		{call(5, zeowire.TPCAbort, 2), stakeVoted},
		{call(6, zeowire.Vote, 3), stakeVoted},
		{reply(5), stakeVoted},
		{reply(4), stakeVoting},
		{reply(6), stakeVoted},
		{zeowire.AsyncCall(zeowire.TPCAbort, zeowire.Int(3<<40)), stakeNone},
		{call(7, zeowire.Vote, 4), stakeVoting},
		{call(8, zeowire.TPCFinish, 4), stakeVoted},
		{reply(7), stakeVoted},
		{reply(8), stakeNone},
	}
	for _, encoding := range []zeowire.Encoding{zeowire.Pickle, zeowire.Pickle2, zeowire.Msgpack} {
		for _, size := range []int{1, 3, 7, maxHead, 1 << 20} {
			var c commitTracker
			w := zeowire.Writer{Encoding: encoding}
			_ = w.Raw(bytes.ToUpper(encoding.Handshake()))
			for i, step := range steps {
				if err := w.Message(step.m); err != nil {
					t.Fatal(err)
				}
				for chunk := range slices.Chunk(w.Take(), size) {
					if step.m.IsReply() {
						c.fromServer(chunk)
					} else {
						c.fromClient(chunk, true)
					}
				}
				if got := c.stake(); got != step.want {
					t.Fatalf("%v in chunks of %d: the stake after step %d is %d; want %d", encoding, size, i, got, step.want)
				}
			}
		}
	}
}

// The server echoes, so both directions see the data.
func FuzzTheRelayPassesAnyBytesUnchanged(f *testing.F) {
	for _, encoding := range []zeowire.Encoding{zeowire.Pickle, zeowire.Msgpack} {
		w := zeowire.Writer{Encoding: encoding}
		_ = w.Raw(encoding.Handshake())
		_ = w.Raw(nil)
		for _, method := range []string{zeowire.Vote, zeowire.TPCFinish, zeowire.TPCAbort} {
			_ = w.Message(zeowire.Call(zeowire.IntID(1), method, zeowire.Int(1)))
			_ = w.Message(zeowire.ValueReply(zeowire.IntID(1), zeowire.None()))
		}
		f.Add(slices.Clone(w.Bytes()), uint64(1))
		_ = w.Raw(make([]byte, 2*bufferBytes))
		for range 2 * maxFinishes {
			_ = w.Message(zeowire.Call(zeowire.IntID(2), zeowire.TPCFinish, zeowire.Int(1)))
		}
		f.Add(w.Bytes(), uint64(2))
	}
	f.Add(bytes.Repeat([]byte{0x16, 3, 1, 2}, 100), uint64(3))
	f.Fuzz(func(t *testing.T, data []byte, seed uint64) {
		client, front := net.Pipe()
		back, server := net.Pipe()
		tn := &tunnel{client: front, server: back}
		tn.cancel = tn.hangUp
		var running sync.WaitGroup
		defer running.Wait()
		defer server.Close()
		defer client.Close()
		running.Go(func() { tn.relayCalls(readEarlyInput(front)) })
		running.Go(func() { tn.relayReplies(readEarlyInput(back)) })
		running.Go(func() { io.Copy(server, server) })
		running.Go(func() {
			random := rand.New(rand.NewPCG(seed, 0))
			for rest := data; len(rest) > 0; {
				n := min(len(rest), 1+random.IntN(1<<random.IntN(12)))
				client.Write(rest[:n])
				rest = rest[n:]
			}
		})
		got := make([]byte, len(data))
		if _, err := io.ReadFull(client, got); err != nil || !bytes.Equal(got, data) {
			t.Errorf("received %q, %v", got, err)
		}
	})
}
