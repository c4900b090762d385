package remote

// This file carries the checks of a backend's reads between hosts: the heal.Mode of each call, the loads and
// blobs for which the ZEO protocol cannot express it, and sumkeeper.Keeper.

import (
	"cmp"
	"context"
	"io"
	"io/fs"
	"iter"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// These values, those of heal.Mode, and the field names of the arguments and results are part of the protocol.
const (
	capSums  = "sums"  // the host has these calls, applies message.Mode, and accepts the connections of peers.go
	capFiles = "files" // the host has opCheckFiles

	opLoad       = "load"      // a stream of the data; the result is the rest of the storage.Revision
	opReadBlob   = "read blob" // a stream of the contents
	opCoverage   = "coverage"
	opAdopt      = "adopt" // Adoption.Except is sent as a list
	opCheckFiles = "check files"
)

var (
	_ sumkeeper.Keeper = (*client)(nil)
	_ sumkeeper.Keeper = (*session)(nil)
)

// setMode makes m, a call under ctx, state how its data is read.
func (c *client) setMode(ctx context.Context, m *message) {
	mode := heal.ModeOf(ctx)
	m.Copying, m.SetAside = heal.IsCopying(ctx), heal.IsSetAside(ctx)
	m.Background = loadhint.JobOf(ctx).TakesTurns()
	if !c.offer.Load().has(capSums) || mode == heal.Repairing && c.peers == nil {
		return
	}
	if m.Report = mode == heal.Reporting; m.Report {
		mode = heal.Unchecked
	}
	m.Mode, m.Direct = &mode, heal.IsDirect(ctx)
}

// reading returns the context in which to execute m.
func (m message) reading(ctx context.Context) context.Context {
	if m.Background {
		ctx = loadhint.Background(ctx)
	}
	if m.Direct {
		ctx = heal.Direct(ctx)
	}
	switch ctx = heal.WithMode(ctx, m.mode()); {
	case m.Copying:
		return heal.ForCopy(ctx)
	case m.SetAside:
		return heal.WithMode(ctx, heal.SetAside)
	}
	return ctx
}

// mode returns the mode in which to execute m. A leader that provides no peers
// must see damage in order to find and repair it in its own way. Its packs stay checked, or they would give
// valid sums to the damage.
func (m message) mode() heal.Mode {
	switch {
	case m.Report:
		return heal.Reporting
	case m.Mode != nil:
		return *m.Mode
	case m.examines():
		return heal.Unchecked
	}
	return heal.Repairing
}

// examines reports whether m is a call with which a leader compares or verifies backends.
func (m message) examines() bool {
	switch m.Op {
	case opReadLog, opFingerprint, opPackHorizon, opVerifyChecksum, opRepairRecord, opTakeInventory, opScanInventory, opListInventory:
		return true
	}
	return false
}

// connectingSession is a session as its ZEO server sees it. A ZEO client that connects first looks for the last tid in
// the log. That must succeed even if the transaction cannot be repaired, or the backend could never be resynced.
type connectingSession struct {
	*session
	last atomic.Uint64 // the tid at the start of the session; 0 after the first iteration
}

// forZEO returns the storage for the session's ZEO server.
func (s *session) forZEO(ctx context.Context) storage.Storage {
	if _, starts := s.storage.(storage.LoadStarter); starts || s.remote {
		return s.asStorage()
	}
	last, _ := s.LastTID(ctx) // the server reports an error
	c := &connectingSession{session: s}
	c.last.Store(uint64(last))
	return c
}

// Iterate implements storage.Storage.
func (c *connectingSession) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if uint64(from) != c.last.Swap(0) || from == 0 {
		return c.session.Iterate(ctx, from, through)
	}
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range c.session.Iterate(heal.WithMode(ctx, heal.Strict), from, through) {
			if errtype.Is[*storage.CorruptError](err) {
				unreadable := func(yield func(storage.Record, error) bool) { yield(storage.Record{}, err) }
				yield(&storage.Transaction{Meta: storage.Meta{TID: from, Status: storage.StatusNormal}, Records: unreadable}, nil)
				return
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

// needsStream reports whether a read under ctx must not use the ZEO client.
func (c *client) needsStream(ctx context.Context) bool {
	isPlain := heal.ModeOf(ctx) == heal.Repairing && !heal.IsDirect(ctx)
	return c.reverse != nil || !isPlain && c.offer.Load().has(capSums)
}

// mayBePostponed reports whether a read that has failed with err must be repeated as a stream, which keeps the
// type of an error. ZEO has one exception for a failed disk and for a repair that waits for another copy.
func (c *client) mayBePostponed(err error) bool {
	return err != nil && c.peers != nil && errtype.Is[*zeoclient.ServerError](err) && c.offer.Load().has(capSums)
}

// startedLoad repeats an asynchronous load that may be postponed.
type startedLoad struct {
	storage.LoadAnswer
	client *client
	oid    storage.OID
	before storage.TID
}

func (l *startedLoad) Loaded(rev storage.Revision, err error) {
	c := l.client
	if !c.mayBePostponed(err) || c.beginCall(c.ctx) != nil {
		l.LoadAnswer.Loaded(rev, err)
		return
	}
	go func() {
		defer c.calls.Done()
		l.LoadAnswer.Loaded(c.loadFromStream(c.ctx, l.oid, l.before))
		l.Flush()
	}()
}

func (c *client) loadFromStream(ctx context.Context, oid storage.OID, before storage.TID) (rev storage.Revision, err error) {
	s, err := c.requireStream(ctx, opLoad, recordArgs{OID: oid, TID: before}, maxWindow)
	if err != nil {
		return rev, err
	}
	defer s.close()
	data, err := io.ReadAll(s)
	if err != nil {
		return rev, err
	}
	err = s.result.decode(&rev)
	rev.Data = data
	return rev, err
}

// blobFromStream returns a blob that outlives ctx, as that of any storage does.
func (c *client) blobFromStream(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	reading, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, cancel)()
	s, err := c.requireStream(reading, opReadBlob, recordArgs{OID: oid, TID: serial}, blobChunkSize)
	if err == nil {
		if err = s.fill(); err == nil || err == io.EOF || heal.DamageOf(err) != nil {
			return &streamedBlob{cancel: cancel, stream: s}, nil
		}
		s.close()
	}
	cancel()
	return nil, cmp.Or(ctx.Err(), err)
}

// streamedBlob is the result of opReadBlob. Close may be called during a Read.
type streamedBlob struct {
	cancel context.CancelFunc

	mu     sync.Mutex // held during a Read
	stream *stream    // nil once it is closed
}

func (b *streamedBlob) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.stream == nil {
		return 0, fs.ErrClosed
	}
	return b.stream.Read(p)
}

func (b *streamedBlob) Close() error {
	b.cancel()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.stream != nil {
		b.stream.close()
		b.stream = nil
	}
	return nil
}

// read executes opReadLog, opLoad and opReadBlob.
func (h *rpcHandler) read(req rpcRequest, from heal.Source) (with any, err error) {
	if req.Op == opReadLog {
		return nil, h.sendLog(req, from)
	}
	var args recordArgs
	if err := req.decode(&args); err != nil {
		return nil, err
	}
	w := h.newStreamWriter(req)
	if req.Op == opLoad {
		rev, err := from.LoadBefore(w.ctx, args.OID, args.TID)
		w.write(rev.Data)
		rev.Data = nil
		return rev, w.end(err)
	}
	blob, err := from.OpenBlob(w.ctx, args.OID, args.TID)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	_, err = io.Copy(w, blob)
	return nil, w.end(err)
}

// Coverage implements sumkeeper.Keeper. Like adopt, it returns a [*storage.UnsupportedError] if the backend has no sums.
func (c *client) Coverage(ctx context.Context) (sumkeeper.Coverage, error) {
	if !c.offer.Load().has(capSums) {
		return sumkeeper.Coverage{}, &storage.UnsupportedError{Storage: c.Name(), Capability: capSums}
	}
	// Startup and the watcher of the session call this concurrently. Serializing them saves a handshake for each database.
	select {
	case c.covering <- struct{}{}:
		defer func() { <-c.covering }()
	case <-ctx.Done():
		return sumkeeper.Coverage{}, ctx.Err()
	}
	return repeatable[sumkeeper.Coverage](ctx, c, capSums, message{Op: opCoverage})
}

// adopt sends opAdopt.
func (c *client) adopt(ctx context.Context, a Adoption) (Adopted, error) {
	if !c.offer.Load().has(capSums) {
		return Adopted{}, &storage.UnsupportedError{Storage: c.Name(), Capability: capSums}
	}
	if a.Cut != nil && !c.offer.Load().has(capMarkCut) {
		return Adopted{}, nil // the host has no such mark, and the finding remains
	}
	except := make([]storage.OID, len(a.Except))
	for i, tid := range a.Except {
		except[i] = storage.OID(tid)
	}
	a.Except = nil
	m, err := newMessage(opAdopt, a, except)
	if err != nil {
		return Adopted{}, err
	}
	return repeatable[Adopted](ctx, c, capSums, m)
}

// CheckFiles implements sumkeeper.Keeper. It returns a [*storage.UnsupportedError] for a ZEO backend.
func (c *client) CheckFiles(ctx context.Context) error {
	if !c.offer.Load().has(capFiles) {
		return &storage.UnsupportedError{Storage: c.Name(), Capability: capFiles}
	}
	_, err := repeatable[bool](heal.Direct(ctx), c, capFiles, message{Op: opCheckFiles}) // the hint makes the host flush its faults
	return err
}

// adopt executes opAdopt.
func (h *rpcHandler) adopt(req rpcRequest) (with any, err error) {
	var a Adoption
	if err := req.decode(&a); err != nil {
		return nil, err
	}
	for _, tid := range req.list(0) {
		a.Except = append(a.Except, uint64(tid))
	}
	return h.session.adopt(req.ctx, a)
}

// Coverage implements sumkeeper.Keeper.
func (s *session) Coverage(ctx context.Context) (sumkeeper.Coverage, error) {
	keeper := native.Of(s.storage).Sums
	if keeper == nil {
		return sumkeeper.Coverage{}, &storage.UnsupportedError{Storage: s.Name(), Capability: capSums}
	}
	return read(ctx, s, keeper.Coverage)
}

// adopt executes a for a leader on this or another host.
func (s *session) adopt(ctx context.Context, a Adoption) (Adopted, error) {
	keeper := native.Of(s.storage).Sums
	if keeper == nil {
		return Adopted{}, &storage.UnsupportedError{Storage: s.Name(), Capability: capSums}
	}
	return write(ctx, s, func(ctx context.Context) (Adopted, error) { return a.execute(ctx, keeper) })
}

// CheckFiles implements sumkeeper.Keeper. It counts as a read, because it changes no data, and a new leader need
// not wait for it.
func (s *session) CheckFiles(ctx context.Context) error {
	keeper := native.Of(s.storage).Sums
	if keeper == nil {
		return &storage.UnsupportedError{Storage: s.Name(), Capability: capFiles}
	}
	_, err := read(ctx, s, func(ctx context.Context) (nothing, error) { return nothing{}, keeper.CheckFiles(ctx) })
	return err
}
