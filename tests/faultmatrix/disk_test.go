package faultmatrix

import (
	"context"
	"io"
	"iter"
	"path/filepath"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The calls that a FaultyStorage does not intercept.
const (
	callOpen       storagetest.Call = "open"
	callRecord     storagetest.Call = "record" // a step of Transaction.Records
	callRecordBlob storagetest.Call = "recordblob"
	callReadBlob   storagetest.Call = "readblob"
	callCloseBlob  storagetest.Call = "closeblob"
	callBlobStamp  storagetest.Call = "blobstamp"
	callProve      storagetest.Call = "prove"
	callInventory  storagetest.Call = "inventory"
	callDigest     storagetest.Call = "digest"
	callDiscard    storagetest.Call = "discardblob"
	callReserve    storagetest.Call = "reserve"
	callStartLoad  storagetest.Call = "startload"
	callAdopt      storagetest.Call = "adopt"
	callCheckFiles storagetest.Call = "checkfiles"
	callBytes      storagetest.Call = "bytes" // a step of a byte copy
)

func extraCalls() []storagetest.Call {
	return []storagetest.Call{callOpen, callRecord, callRecordBlob, callReadBlob, callCloseBlob, callBlobStamp, callProve, callInventory,
		callDigest, callDiscard, callReserve, callStartLoad, callAdopt, callCheckFiles, callBytes}
}

// disk is the data of one backend, and its fault. Both outlast a reopening.
type disk struct {
	name     string
	memory   *memstorage.Storage // nil for a file
	dir      string
	prompt   bool        // the mirror trusts its reads to obey their context
	unstaged atomic.Bool // it is no StagedPacker
	digests  atomic.Bool // its inventory is a Digester

	// An extra call takes the fate of a LastTID of its gate.
	gates map[storagetest.Call]*storagetest.FaultyStorage

	mu      sync.Mutex
	opened  []*storagetest.FaultyStorage
	fault   *storagetest.Fault // for the storages that are opened later
	skipped map[storagetest.Call]int
}

func newDisk(name, dir string, prompt bool) *disk {
	d := &disk{name: name, dir: dir, prompt: prompt, gates: map[storagetest.Call]*storagetest.FaultyStorage{}}
	if dir == "" {
		d.memory = memstorage.New(name)
	}
	empty := memstorage.New("gate")
	for _, call := range extraCalls() {
		d.gates[call] = storagetest.Faulty(empty)
	}
	return d
}

func (d *disk) path() string    { return filepath.Join(d.dir, d.name+".fs") }
func (d *disk) blobDir() string { return filepath.Join(d.dir, d.name+".blobs") }

// bare opens the data without faults.
func (d *disk) bare(ctx context.Context) (storage.Storage, error) {
	if d.memory != nil {
		return d.memory.Another(d.name), nil
	}
	return filestorage.Open(ctx, d.path(), filestorage.Options{BlobDir: d.blobDir()})
}

func (d *disk) backend() raidstorage.Backend {
	return raidstorage.Backend{Name: d.name, Identity: d.name, Open: func(ctx context.Context) (storage.Storage, error) {
		if err := d.pass(ctx, callOpen); err != nil {
			return nil, err
		}
		s, err := d.bare(ctx)
		if err != nil {
			return nil, err
		}
		f := storagetest.Faulty(s)
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.opened = append(d.opened, f); d.fault != nil {
			fault := *d.fault
			if d.firedLocked() {
				fault.After = 0
			}
			f.Inject(fault)
		}
		if d.memory == nil {
			gate := func(ctx context.Context) error { return d.pass(ctx, callBytes) }
			return &fileConnection{connection{f, d, d.adopt}, mirrorfixture.GatedCopier{File: s, Gate: gate}}, nil
		}
		return &connection{f, d, d.adopt}, nil
	}}
}

func (d *disk) pass(ctx context.Context, call storagetest.Call) error {
	_, err := d.gates[call].LastTID(ctx)
	return err
}

func (d *disk) allLocked() []*storagetest.FaultyStorage {
	all := append([]*storagetest.FaultyStorage(nil), d.opened...)
	for _, gate := range d.gates {
		all = append(all, gate)
	}
	return all
}

// inject breaks the disk until heal.
func (d *disk) inject(fault storagetest.Fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if gate := d.gates[fault.Call]; gate != nil {
		fault.Call = storagetest.CallLastTID
		gate.Inject(fault)
		return
	}
	d.fault = &fault
	for _, f := range d.opened {
		f.Inject(fault)
	}
}

func (d *disk) heal() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = nil
	for _, f := range d.allLocked() {
		f.Clear()
		f.Release()
	}
	for _, gate := range d.gates { // a connection stays cut, and is replaced
		gate.Reconnect()
	}
}

func (d *disk) fired() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.firedLocked()
}

func (d *disk) firedLocked() bool {
	for _, f := range d.allLocked() {
		if f.Fired() > 0 {
			return true
		}
	}
	return false
}

// countCalls returns the number of calls of each kind since it was last called.
func (d *disk) countCalls() map[storagetest.Call]int {
	d.mu.Lock()
	defer d.mu.Unlock()
	total, since := map[storagetest.Call]int{}, map[storagetest.Call]int{}
	for _, f := range d.opened {
		for _, c := range f.Calls() {
			total[c.Call]++
		}
	}
	for call, gate := range d.gates {
		total[call] = len(gate.Calls())
	}
	for call, n := range total {
		if n > d.skipped[call] {
			since[call] = n - d.skipped[call]
		}
	}
	d.skipped = total
	return since
}

// connection is an open disk. It adds the extra calls, and the shortcuts that a FaultyStorage lacks.
type connection struct {
	*storagetest.FaultyStorage
	d *disk
	mirrorfixture.StubKeeper
}

// adopt stands for each method of sumkeeper.Keeper that a connection does not have itself.
func (d *disk) adopt(ctx context.Context) error { return d.pass(ctx, callAdopt) }

type fileConnection struct {
	connection
	mirrorfixture.GatedCopier
}

func (c *connection) Traits() native.Traits { return native.Traits{Prompt: c.d.prompt} }

func (c *connection) Supports(capability reflect.Type) bool {
	switch capability {
	case reflect.TypeFor[storage.Reserver](), reflect.TypeFor[storage.LoadStarter]():
		return true
	case reflect.TypeFor[storage.StagedPacker]():
		return !c.d.unstaged.Load()
	}
	return c.FaultyStorage.Supports(capability)
}

func (c *connection) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range c.FaultyStorage.Iterate(ctx, from, through) {
			if err == nil {
				out := *txn
				out.Records = c.records(ctx, txn.Records)
				txn = &out
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func (c *connection) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return c.records(ctx, c.FaultyStorage.CurrentRecords(ctx, from))
}

func (c *connection) records(ctx context.Context, records iter.Seq2[storage.Record, error]) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for r, err := range records {
			if err == nil {
				err = c.d.pass(ctx, callRecord)
			}
			if open := r.OpenBlob; open != nil {
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					if err := c.d.pass(ctx, callRecordBlob); err != nil {
						return nil, err
					}
					return c.blob(ctx)(open(ctx))
				}
			}
			if !yield(r, err) || err != nil {
				return
			}
		}
	}
}

func (c *connection) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	return c.blob(ctx)(c.FaultyStorage.OpenBlob(ctx, oid, serial))
}

func (c *connection) blob(ctx context.Context) func(io.ReadCloser, error) (io.ReadCloser, error) {
	return func(inner io.ReadCloser, err error) (io.ReadCloser, error) {
		if err != nil {
			return nil, err
		}
		return &gatedBlob{ctx, c.d, inner}, nil
	}
}

// gatedBlob delivers a blob in several reads.
type gatedBlob struct {
	ctx   context.Context
	d     *disk
	inner io.ReadCloser
}

func (b *gatedBlob) Read(p []byte) (int, error) {
	if err := b.d.pass(b.ctx, callReadBlob); err != nil {
		return 0, err
	}
	return b.inner.Read(p[:min(len(p), 8)])
}

func (b *gatedBlob) Close() error {
	defer b.inner.Close()
	return b.d.pass(b.ctx, callCloseBlob)
}

func (c *connection) BlobStamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	if err := c.d.pass(ctx, callBlobStamp); err != nil {
		return "", err
	}
	return c.FaultyStorage.BlobStamp(ctx, oid, tid)
}

func (c *connection) Prove(ctx context.Context, tid storage.TID, with *storage.Record) (storage.Proof, error) {
	if err := c.d.pass(ctx, callProve); err != nil {
		return storage.ProofNone, err
	}
	return c.FaultyStorage.Prove(ctx, tid, with)
}

func (c *connection) TakeInventory(ctx context.Context, then storage.TID) (inventory.Inventory, error) {
	if err := c.d.pass(ctx, callInventory); err != nil {
		return nil, err
	}
	if !c.d.digests.Load() {
		return c.FaultyStorage.TakeInventory(ctx, then)
	}
	taken, err := c.Unwrap().(inventory.Taker).TakeInventory(ctx, then)
	if digester, ok := taken.(inventory.Digester); ok {
		taken = gatedInventory{taken, digester, c.d}
	}
	return taken, err
}

type gatedInventory struct {
	inventory.Inventory
	inventory.Digester
	d *disk
}

func (v gatedInventory) ScanForPack(ctx context.Context, req inventory.PackScanRequest) (inventory.LogSum, error) {
	if err := v.d.pass(ctx, callDigest); err != nil {
		return inventory.LogSum{}, err
	}
	return inventory.ScanForPack(ctx, v.Inventory, req)
}

func (v gatedInventory) Digest(ctx context.Context, req inventory.DigestRequest) ([]inventory.Digest, error) {
	if err := v.d.pass(ctx, callDigest); err != nil {
		return nil, err
	}
	return v.Digester.Digest(ctx, req)
}

func (c *connection) StageBlob(ctx context.Context, oid storage.OID, tid storage.TID, good storage.BlobSum, blob io.Reader) (storage.BlobMend, error) {
	staged, err := c.FaultyStorage.StageBlob(ctx, oid, tid, good, blob)
	if err != nil {
		return nil, err
	}
	return gatedRepair{staged, c.d}, nil
}

type gatedRepair struct {
	storage.BlobMend
	d *disk
}

func (r gatedRepair) Discard() {
	defer r.BlobMend.Discard()
	_ = r.d.pass(context.Background(), callDiscard) // it can only hang or panic
}

// Reserve accepts every plan, because no operation of the matrix has a rival.
func (c *connection) Reserve(ctx context.Context, _ storage.Storage, _ []storage.Plan, _ int64) (storage.Reservation, error) {
	if err := c.d.pass(ctx, callReserve); err != nil {
		return storage.Reservation{}, err
	}
	last, err := c.Unwrap().LastTID(ctx)
	return storage.Reservation{Last: last, Release: func() {}}, err
}

// StartLoad has no time limit of its own.
func (c *connection) StartLoad(oid storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	go func() {
		defer to.Flush()
		if err := c.d.pass(context.Background(), callStartLoad); err != nil {
			to.Loaded(storage.Revision{}, err)
			return
		}
		to.Loaded(c.Unwrap().LoadBefore(context.Background(), oid, before))
	}()
	return nil, true
}

func (c *connection) Coverage(context.Context) (sumkeeper.Coverage, error) {
	return sumkeeper.Coverage{}, nil
}

func (c *connection) CheckFiles(ctx context.Context) error { return c.d.pass(ctx, callCheckFiles) }
