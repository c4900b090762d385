// Package loadgen loads a ZEO server as its clients do and counts what it gets done: the
// generator behind `zeoraid bench`. It speaks the protocol itself, without a cache, and
// spends as little time as it can, so that the figures are the server's and not its own.
// Any server of protocol 5 can be measured, so the same program compares two of them.
//
// It writes new objects only, and only those, so that nothing that was there before changes.
package loadgen

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Target is the server to measure.
type Target struct {
	// Address is a host and port, or the path of a Unix socket, which has a slash.
	Address string
	Storage string // its name at the server
	// Encoding of the messages; 0: as the server prefers.
	Encoding zeowire.Encoding
	// PID is the server's process, if its processor time is to be measured, too.
	PID int
	// Patience is how long it may be silent; 0: 10 seconds.
	Patience time.Duration
}

func (t Target) timeout() time.Duration { return cmp.Or(t.Patience, 10*time.Second) }

// Work is what is measured. With a Writes of 0 each connection loads; otherwise each
// commits transactions of so many objects, one after the other.
type Work struct {
	Connections int           // at least 1
	InFlight    int           // loads that a connection waits for at the same time, at least 1
	Writes      int           // objects of a transaction
	Loads       int           // before each transaction, one after the other; they are part of the operation
	RecordBytes int           // length of the records that are written
	Duration    time.Duration // how long
}

// Result is what was done.
type Result struct {
	Operations int64         // loads or transactions
	Elapsed    time.Duration // from the first request to the last reply
	// How long an operation took, from its request to its reply. Those that had none in the end
	// count with the time that they have waited.
	P50, P99 time.Duration
	// Processor time that the server has used, if its PID was given, and this program.
	ServerCPU, OwnCPU time.Duration
}

// PerSecond returns the operations of a second.
func (r Result) PerSecond() float64 { return float64(r.Operations) / r.Elapsed.Seconds() }

// Objects is a set of objects at the server, with the last serials.
type Objects struct {
	oids []storage.OID
}

// Populate commits n new objects with records of recordBytes bytes, for loads to read.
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
		if err := c.until(time.Now().Add(target.timeout())); err != nil {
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

// Run does the work. objects are those that are loaded. It takes little longer than the work's
// duration, but for a server that needs seconds for an operation.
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

// record makes the bytes of a record: a class and a state as ZODB pickles them, the
// state being so long that all is about n bytes.
func record(n int) []byte {
	const class = "\x80\x03cpersistent.mapping\nPersistentMapping\nq\x01."
	state := make([]byte, max(0, min(n-len(class)-8, 255)))
	data := append([]byte(class+"\x80\x03}X\x01\x00\x00\x00dC"), byte(len(state)))
	return append(append(data, state...), "s."...)
}
