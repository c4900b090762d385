// Package loadgen is the load generator behind `zeoraid bench`. It speaks the ZEO protocol
// directly, without a cache, and uses as little CPU time as possible, so that the results measure
// the server. It works with any server of protocol 5, so it can compare two of them.
//
// It writes only objects that it has created, and never changes existing data.
package loadgen

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Target is the server to measure.
type Target struct {
	// Address is "host:port" or the path of a Unix socket, which must contain a slash.
	Address string
	Storage string // the name of the storage on the server
	// Encoding is the message encoding. 0 selects the one that the server prefers.
	Encoding zeowire.Encoding
	// PID is the server's process id. If it is set, the server's CPU time is measured too.
	PID int
	// Patience is how long the server may be silent. The default is 10 seconds.
	Patience time.Duration
}

func (t Target) timeout() time.Duration { return cmp.Or(t.Patience, 10*time.Second) }

// Work describes a workload. If Writes is 0, each connection only loads. Otherwise each commits a
// sequence of transactions.
type Work struct {
	Connections int // at least 1
	InFlight    int // concurrent loads per connection, at least 1
	Writes      int // objects per transaction
	Loads       int // sequential loads before each transaction, included in its latency
	RecordBytes int // size of each record written
	Duration    time.Duration
}

// Result is the outcome of a run.
type Result struct {
	Operations int64         // loads or transactions
	Elapsed    time.Duration // from the first request to the last reply
	// The median and 99th percentile of the latency. Operations that were still unanswered at the end
	// count with the time that they had waited.
	P50, P99 time.Duration
	// ServerCPU is the CPU time of the server, if its PID was given. OwnCPU is that of this
	// process.
	ServerCPU, OwnCPU time.Duration
}

// PerSecond returns the operations per second.
func (r Result) PerSecond() float64 { return float64(r.Operations) / r.Elapsed.Seconds() }

// Objects is a set of objects on the server.
type Objects struct {
	oids []storage.OID
}

// Populate commits n new objects of recordBytes bytes each, for loads to read.
func Populate(ctx context.Context, target Target, n, recordBytes int) (*Objects, error) {
	c, err := dial(ctx, target)
	if err != nil {
		return nil, err
	}
	defer c.close()
	defer context.AfterFunc(ctx, c.close)()
	const batch = 100
	objects := &Objects{}
	for len(objects.oids) < n {
		w := newWriter(c, recordBytes)
		if err := c.setDeadline(time.Now().Add(target.timeout())); err != nil {
			return nil, err
		}
		if err := w.own(min(batch, n-len(objects.oids))); err != nil {
			return nil, c.at(target, err)
		}
		if err := (client{c, w}).work(time.Time{}); err != nil { // one transaction
			return nil, c.at(target, err)
		}
		objects.oids = append(objects.oids, w.oids...)
	}
	return objects, nil
}

// Run runs a workload whose loads read objects. It takes little longer than work.Duration, unless
// single operations take seconds.
func Run(ctx context.Context, target Target, objects *Objects, work Work) (Result, error) {
	if work.Connections < 1 || work.InFlight < 1 || work.Duration <= 0 || work.Writes < 0 || work.Loads < 0 || work.RecordBytes < 0 {
		return Result{}, &storage.InvalidError{Reason: fmt.Sprintf("invalid workload: %+v", work)}
	}
	if (work.Writes == 0 || work.Loads > 0) && (objects == nil || len(objects.oids) == 0) {
		return Result{}, &storage.InvalidError{Reason: "no objects to load"}
	}
	clients := make([]client, work.Connections)
	conns, err := connect(ctx, target, work.Connections, func(i int, c *conn) error {
		r := reads{next: i * 7919}
		if objects != nil {
			r.oids = objects.oids
		}
		if work.Writes == 0 {
			clients[i] = client{c, newLoader(c, r, work.InFlight)}
			return nil
		}
		w := newWriter(c, work.RecordBytes)
		w.loads, w.reads = work.Loads, r
		clients[i] = client{c, w}
		return w.own(work.Writes)
	})
	if err != nil {
		return Result{}, err
	}
	defer closeAll(conns)
	return measure(ctx, target, clients, work.Duration)
}

// record returns a valid object record of about n bytes, which Python 2 can read too.
func record(n int) []byte {
	const class = "\x80\x02cpersistent.mapping\nPersistentMapping\nq\x01."
	state := make([]byte, max(0, min(n-len(class)-8, 255)))
	data := append([]byte(class+"\x80\x02}X\x01\x00\x00\x00dU"), byte(len(state)))
	return append(append(data, state...), "s."...)
}
