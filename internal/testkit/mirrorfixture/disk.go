package mirrorfixture

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

var errDisk = errors.New("injected disk failure")

// Disk simulates group commit: a transaction becomes durable some time after its finish starts, and
// one fsync covers all transactions started before it. Each reopening may lose a suffix of the
// transactions that are not durable. A Disk sleeps, so it must be used in a testing/synctest
// bubble.
type Disk struct {
	Name string

	mu       sync.Mutex // guards the fields below; never held while time passes
	rng      *rand.Rand
	store    *memstorage.Storage
	handle   *memstorage.Storage
	open     int // counts the openings
	down     bool
	durable  raidstorage.TID // the end of the durable prefix
	syncing  chan struct{}   // closed when the running fsync completes; nil if there is none
	maxBatch int             // the most transactions that one sync made durable
	faults   DiskFaults
}

// DiskFaults are the pending faults of a disk. Each occurs once.
type DiskFaults struct {
	SlowSync, SlowStart            time.Duration
	FailSync, FailStart, LoseStart bool
	KeepNothing                    bool // the next opening loses all that is not durable
	Broken                         bool // commits fail until the disk is reopened
}

// Inject changes the pending faults.
func (d *Disk) Inject(change func(*DiskFaults)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change(&d.faults)
}

// Counts returns how often the disk was opened, and the most transactions that one sync
// made durable.
func (d *Disk) Counts() (opened, shared int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.open, d.maxBatch
}

// NewDisk returns an empty disk. The seed chooses what it loses.
func NewDisk(name string, seed uint64) *Disk {
	return &Disk{Name: name, rng: rand.New(rand.NewPCG(seed, 0x9147)), store: memstorage.New(name)}
}

// TIDs lists the log.
func (d *Disk) TIDs() (tids []raidstorage.TID) {
	for txn, err := range d.store.Another("witness").Iterate(context.Background(), 1, raidstorage.MaxTID) {
		if err != nil {
			panic(err) // an in-memory storage cannot fail
		}
		tids = append(tids, txn.TID)
	}
	return tids
}

// Open implements Backend.Open. A random prefix of the non-durable transactions survives.
func (d *Disk) Open(context.Context) (raidstorage.Storage, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.down {
		return nil, errDisk
	}
	if d.handle != nil {
		d.handle.Close()
	}
	kept, stop := d.durable, d.faults.KeepNothing
	var last raidstorage.TID
	for _, tid := range d.TIDs() {
		last = tid
		if tid > d.durable && !stop {
			if stop = d.rng.IntN(3) == 0; !stop {
				kept = tid
			}
		}
	}
	if last > kept {
		if err := d.store.TruncateAfter(context.Background(), kept, last); err != nil {
			return nil, err
		}
	}
	d.open++
	d.durable = kept
	d.faults.Broken = false
	d.syncing = nil
	d.faults.KeepNothing = false
	d.handle = d.store.Another(d.Name)
	return diskStorage{d.handle, d, d.open}, nil
}

// Fail simulates a power failure: commits fail until the disk is reopened. If down is set,
// reopening fails too.
func (d *Disk) Fail(down bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.down, d.faults.Broken = down, true
	if d.handle != nil {
		d.handle.Close()
	}
}

// diskStorage is one opening of a disk. It has only the optional interfaces that recovery and
// prepared transactions need.
type diskStorage struct {
	raidstorage.Storage
	d    *Disk
	open int
}

func (s diskStorage) TruncateAfter(ctx context.Context, tid, last raidstorage.TID) error {
	return s.Storage.(storage.Truncater).TruncateAfter(ctx, tid, last)
}

func (s diskStorage) Reserve(ctx context.Context, _ raidstorage.Storage, plans []storage.Plan, size int64) (storage.Reservation, error) {
	return s.Storage.(storage.Reserver).Reserve(ctx, s.Storage, plans, size)
}

func (s diskStorage) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	txn, err := s.Storage.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	return &diskTxn{Txn: txn, s: s}, nil
}

// diskTxn is a storage.FinishStarter.
type diskTxn struct {
	raidstorage.Txn
	s diskStorage
}

func (t *diskTxn) Finish(ctx context.Context) (raidstorage.TID, error) {
	tid, err := t.start(ctx)
	if err == nil {
		err = t.s.d.await(ctx, t.s.open, tid)
	}
	return tid, err
}

func (t *diskTxn) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	tid, err := t.start(ctx)
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error { return t.s.d.await(ctx, t.s.open, tid) }, nil
}

func (t *diskTxn) start(ctx context.Context) (raidstorage.TID, error) {
	d := t.s.d
	d.mu.Lock()
	slow, fail, lose := d.faults.SlowStart, d.faults.FailStart, d.faults.LoseStart
	d.faults.SlowStart, d.faults.FailStart, d.faults.LoseStart = 0, false, false
	d.mu.Unlock()
	time.Sleep(slow) // ignores the context
	d.mu.Lock()
	defer d.mu.Unlock()
	if fail || d.faults.Broken || d.open != t.s.open {
		return 0, errors.Join(errDisk, t.Abort(ctx))
	}
	tid, err := t.Txn.Finish(ctx)
	if err == nil && lose {
		err = errDisk
	}
	return tid, err
}

// await waits until tid is durable. It starts an fsync if none is running.
func (d *Disk) await(ctx context.Context, open int, tid raidstorage.TID) error {
	for {
		d.mu.Lock()
		switch {
		case d.open != open || d.faults.Broken:
			d.mu.Unlock()
			return errDisk
		case d.durable >= tid:
			d.mu.Unlock()
			return nil
		case d.syncing != nil:
			busy := d.syncing
			d.mu.Unlock()
			select {
			case <-busy:
			case <-ctx.Done():
				return ctx.Err()
			}
			continue
		}
		done := make(chan struct{})
		d.syncing = done
		all := d.TIDs()
		slow := d.faults.SlowSync + time.Duration(1+d.rng.IntN(5))*time.Millisecond
		d.faults.SlowSync = 0
		d.mu.Unlock()
		time.Sleep(slow)
		d.mu.Lock()
		if d.open == open {
			d.syncing = nil
			if d.faults.FailSync {
				d.faults.FailSync, d.faults.Broken = false, true
			}
			if !d.faults.Broken {
				n := 0
				for _, t := range all {
					if t > d.durable {
						d.durable = t
						n++
					}
				}
				d.maxBatch = max(d.maxBatch, n)
			}
		}
		d.mu.Unlock()
		close(done)
	}
}
