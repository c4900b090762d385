//go:build long

package zeoclient

import (
	"bufio"
	"encoding/binary"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// Callers send frames of all sizes, more than the socket buffers hold, to a peer that reads
// intermittently.
func TestConcurrentFramesArriveIntact(t *testing.T) {
	t.Parallel()
	c, peer := writingTo(t, time.Minute)
	c.wg.Go(c.write)
	const callers, frames = 8, 300
	var work sync.WaitGroup
	for n := range callers {
		work.Go(func() {
			for i := range frames {
				body := make([]byte, 8+(i*i*(n+1))%40_000)
				binary.BigEndian.PutUint32(body, uint32(n))
				binary.BigEndian.PutUint32(body[4:], uint32(i))
				if err := c.send(bounded(t), func(w *zeowire.Writer) error { return w.Raw(body) }); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	in := zeowire.NewFrameReader(bufio.NewReader(peer), 0)
	var next [callers]uint32
	for total := range callers * frames {
		body, err := in.Next()
		if err != nil {
			t.Fatal(err)
		}
		n, i := binary.BigEndian.Uint32(body), binary.BigEndian.Uint32(body[4:])
		if want := 8 + (int(i)*int(i)*(int(n)+1))%40_000; n >= callers || i != next[n] || len(body) != want {
			t.Fatalf("frame %d is %d of caller %d with %d bytes", total, i, n, len(body))
		}
		next[n]++
	}
	work.Wait()
}
