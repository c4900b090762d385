package remote

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/pickleref"
)

// call makes one RPC on a new connection.
func (b *client) call(ctx context.Context, capability string, m message, back callback) (message, error) {
	return withCall(ctx, b, func(ctx context.Context) (message, error) {
		t, err := b.dialRPC(ctx, capability)
		if err != nil {
			return m, err
		}
		defer t.abort()
		return t.call(ctx, m, back)
	})
}

// closeIfUnknown returns err, the result of a modifying RPC. If the outcome is unknown, it closes
// the ZEO client, so that all further requests fail until the backend is dialed again.
func (b *client) closeIfUnknown(err error) error {
	if _, unanswered := errors.AsType[*noResponseError](err); unanswered {
		_ = b.zeo.Load().Close()
	}
	return err
}

// TruncateAfter implements raidstorage.Truncater. The ZEO client and server both cache the end of
// the log, so it redials afterwards. Transactions in progress are lost.
func (b *client) TruncateAfter(ctx context.Context, tid, last raidstorage.TID) error {
	m, err := newMessage(opTruncate, truncateArgs{tid, last})
	if err == nil {
		_, err = b.call(ctx, "Truncater", m, nil)
	}
	if err != nil || tid >= last {
		return b.closeIfUnknown(err)
	}
	b.nonEmpty.Store(false)
	_, err = withCall(ctx, b, func(ctx context.Context) (nothing, error) { return nothing{}, b.redial(ctx) })
	return err
}

var (
	_ raidstorage.KeptFinder    = (*client)(nil)
	_ raidstorage.StagedPacker  = (*client)(nil)
	_ raidstorage.PackEstimator = (*client)(nil)
)

// packMessage returns a request that carries the options of a pack.
func packMessage(say string, opts raidstorage.PackOptions) (message, error) {
	return newMessage(say, packArgs{opts.Through, opts.GC, opts.Decided}, opts.Garbage)
}

// Pack implements raidstorage.Packer. It uses ZEO's pack if the backend is not a GarbageFinder.
func (b *client) Pack(ctx context.Context, opts raidstorage.PackOptions) error {
	if !b.offer.Load().has("GarbageFinder") {
		return b.zeo.Load().Pack(ctx, opts)
	}
	m, err := packMessage(opPack, opts)
	if err == nil {
		_, err = b.call(ctx, "GarbageFinder", m, nil)
	}
	b.zeo.Load().Packed()
	return b.closeIfUnknown(err)
}

// FindGarbage implements raidstorage.GarbageFinder.
func (b *client) FindGarbage(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	m, err := packMessage(opFindGarbage, raidstorage.PackOptions{Through: through})
	if err == nil {
		m, err = b.call(ctx, "GarbageFinder", m, decision(decide))
	}
	if err != nil {
		return nil, err
	}
	return m.list(0), nil
}

// FindKept implements raidstorage.KeptFinder.
func (b *client) FindKept(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) (garbage, kept []raidstorage.OID, err error) {
	m, err := packMessage(opFindKept, raidstorage.PackOptions{Through: through})
	if err == nil {
		m, err = b.call(ctx, "KeptFinder", m, decision(decide))
	}
	if err != nil {
		return nil, nil, err
	}
	return m.list(0), m.list(1), nil
}

// EstimatePack implements raidstorage.PackEstimator.
func (b *client) EstimatePack(ctx context.Context, opts raidstorage.PackOptions) (e raidstorage.PackEstimate, err error) {
	m, err := packMessage(opEstimatePack, opts)
	if err == nil {
		m, err = b.call(ctx, "PackEstimator", m, nil)
	}
	if err == nil {
		err = m.decode(&e)
	}
	return e, err
}

// StagePack implements raidstorage.StagedPacker.
func (b *client) StagePack(ctx context.Context, opts raidstorage.PackOptions) (raidstorage.StagedPack, error) {
	m, err := packMessage(opStagePack, opts)
	if err != nil {
		return nil, err
	}
	t, err := b.stage(ctx, "StagedPacker", m, nil)
	if err != nil {
		return nil, err
	}
	return &remotePack{t}, nil
}

// stagedConn is a connection on which the host has staged a pack or a blob. The host discards the
// staged work when the connection closes.
type stagedConn struct {
	client     *client
	conn       *rpcConn
	unregister func() bool
	closed     bool
}

// stage sends the staging request m on a new connection.
func (b *client) stage(ctx context.Context, capability string, m message, back callback) (*stagedConn, error) {
	t, err := withCall(ctx, b, func(ctx context.Context) (*rpcConn, error) {
		t, err := b.dialRPC(ctx, capability)
		if err != nil {
			return nil, err
		}
		if _, err = t.call(ctx, m, back); err != nil {
			t.abort()
		}
		return t, err
	})
	if err != nil {
		return nil, err
	}
	return &stagedConn{client: b, conn: t, unregister: context.AfterFunc(b.ctx, t.abort)}, nil
}

// close makes the host discard whatever is still staged.
func (s *stagedConn) close() {
	s.closed = true
	s.unregister()
	s.conn.abort()
}

// remotePack is a pack staged on another host.
type remotePack struct{ *stagedConn }

// step makes an RPC that refers to the staged work.
func (s *stagedConn) step(ctx context.Context, say string, with any, back callback) (message, error) {
	m, err := newMessage(say, with)
	if s.closed {
		err = &raidstorage.InvalidError{Op: say, Reason: "the staged operation has already finished"}
	}
	if err != nil {
		return m, err
	}
	return withCall(ctx, s.client, func(ctx context.Context) (message, error) { return s.conn.call(ctx, m, back) })
}

// Relinked implements raidstorage.StagedPack.
func (s *remotePack) Relinked(ctx context.Context, after raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	m, err := s.step(ctx, opRelinked, after, decision(decide))
	if err != nil {
		return nil, err
	}
	return m.list(0), nil
}

// CatchUp implements raidstorage.StagedPack.
func (s *remotePack) CatchUp(ctx context.Context) error {
	_, err := s.step(ctx, opCatchUp, nil, nil)
	return err
}

// Switch implements raidstorage.StagedPack.
func (s *remotePack) Switch(ctx context.Context) error {
	_, err := s.step(ctx, opSwitch, nil, nil)
	s.client.zeo.Load().Packed()
	return s.client.closeIfUnknown(err)
}

// End implements raidstorage.StagedPack.
func (s *remotePack) End(ctx context.Context) error {
	if s.closed {
		return nil
	}
	_, err := s.step(ctx, opEndPack, nil, nil)
	s.close()
	return err
}

var (
	_ raidstorage.Mender = (*client)(nil)
	_ raidstorage.Prover = (*client)(nil)
)

// blobChunkSize is the number of bytes of a blob that one message carries.
const blobChunkSize = 1 << 20

// CheckRecord implements raidstorage.Mender. It needs no RPC, because a record consists of two
// pickles on every backend.
func (b *client) CheckRecord(record []byte) (whole bool, err error) {
	rest, err := pickleref.Check(record)
	return err == nil && rest == 0, err
}

// MendRecord implements raidstorage.Mender.
func (b *client) MendRecord(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID, damaged, good []byte) (kept string, err error) {
	if len(damaged) != len(good) {
		return "", &raidstorage.InvalidError{Op: "repair record", Reason: "the damaged and the good data differ in length"}
	}
	m, err := newMessage(opRepairRecord, recordArgs{OID: oid, TID: tid})
	if err != nil {
		return "", err
	}
	m.payload = append(append(make([]byte, 0, 2*len(good)), damaged...), good...)
	m.Size = len(m.payload)
	if m, err = b.call(ctx, "Mender", m, nil); err == nil {
		err = m.decode(&kept)
	}
	return kept, b.closeIfUnknown(err)
}

// BlobStamp implements raidstorage.Mender.
func (b *client) BlobStamp(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID) (string, error) {
	return query[string](ctx, b, opBlobStamp, recordArgs{OID: oid, TID: tid}, nil)
}

// Prove implements raidstorage.Prover.
func (b *client) Prove(ctx context.Context, tid raidstorage.TID, with *raidstorage.Record) (raidstorage.Proof, error) {
	if with == nil {
		return query[raidstorage.Proof](ctx, b, opVerifyChecksum, recordArgs{TID: tid}, nil)
	}
	return query[raidstorage.Proof](ctx, b, opVerifyChecksum, recordArgs{OID: with.OID, TID: tid, With: true}, with.Data)
}

// query makes a read-only RPC. A verification makes many of them, so the connection is reused. If
// the idle connection turns out to be dead, the query is repeated on a new one.
func query[T any](ctx context.Context, b *client, say string, r recordArgs, data []byte) (told T, err error) {
	m, err := newMessage(say, r)
	if err != nil {
		return told, err
	}
	m.payload, m.Size = data, len(data)
	answer, err := withCall(ctx, b, func(ctx context.Context) (message, error) {
		select {
		case t := <-b.idle:
			answer, err := b.callAndKeep(ctx, t, m)
			if _, gone := errors.AsType[*noResponseError](err); !gone || ctx.Err() != nil {
				return answer, err
			}
		default:
		}
		t, err := b.dialRPC(ctx, "Mender")
		if err != nil {
			return m, err
		}
		return b.callAndKeep(ctx, t, m)
	})
	if err == nil {
		err = answer.decode(&told)
	}
	return told, err
}

// callAndKeep makes a read-only RPC, and keeps the connection as the idle one if it succeeds.
func (b *client) callAndKeep(ctx context.Context, t *rpcConn, m message) (message, error) {
	answer, err := t.call(ctx, m, nil)
	if err == nil {
		select {
		case b.idle <- t:
			return answer, nil
		default:
		}
	}
	t.abort()
	return answer, err
}

// StageBlob implements raidstorage.Mender.
func (b *client) StageBlob(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID, good raidstorage.BlobSum, blob io.Reader) (raidstorage.BlobMend, error) {
	m, err := newMessage(opStageBlob, recordArgs{OID: oid, TID: tid, Good: good})
	if err != nil {
		return nil, err
	}
	piece := make([]byte, blobChunkSize)
	t, err := b.stage(ctx, "Mender", m, func(context.Context) ([]byte, error) {
		n, err := io.ReadFull(blob, piece)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			err = nil // an empty chunk marks the end
		}
		return piece[:n], err
	})
	if err != nil {
		return nil, err
	}
	return &remoteBlobRepair{t}, nil
}

// remoteBlobRepair is a blob staged on another host.
type remoteBlobRepair struct{ *stagedConn }

// Place implements raidstorage.BlobMend.
func (s *remoteBlobRepair) Place(ctx context.Context, damaged string) (kept string, err error) {
	m, err := s.step(ctx, opPlaceBlob, damaged, nil)
	if err == nil {
		err = m.decode(&kept)
	}
	return kept, s.client.closeIfUnknown(err)
}

// Discard implements raidstorage.BlobMend.
func (s *remoteBlobRepair) Discard() { s.close() }

// Room implements [raidstorage.RoomTeller], so that the leader can warn before another host runs
// out of space or inodes. Blobs are not counted. Hosts of earlier versions do not offer it.
func (b *client) Room(ctx context.Context, _ bool) (room raidstorage.Room, err error) {
	answer, err := b.call(ctx, "RoomTeller", message{Say: opDiskUsage}, nil)
	if err == nil {
		err = answer.decode(&room)
	}
	return room, err
}

var (
	_ raidstorage.Foreteller = (*session)(nil)
	_ raidstorage.Foreteller = (*loadStarterSession)(nil)
	_ raidstorage.Foreteller = (*client)(nil)
)

const (
	// reserveSize is the space that a host must have reserved for early votes (rule A3).
	reserveSize = 1 << 20
	// reservePollInterval is how often the host is polled for its reserve while Foretell is in use.
	reservePollInterval = time.Second
)

// reserveStatus caches whether the host has reserved space for early votes.
type reserveStatus struct {
	mu        sync.Mutex // guards the fields below
	available bool
	polled    time.Time // when the last poll began
	polling   bool
}

// Foretell implements raidstorage.Foreteller. It never waits for the network, so it accepts no
// plans: a backend on the leader's own host validates those. The reserve is that of the last poll.
// If the other replicas have lost their reserve since then too, the transaction fails in its
// finish.
func (b *client) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	if voter != raidstorage.Storage(b) || len(plans) > 0 || size > reserveSize {
		return false
	}
	r := &b.reserve
	r.mu.Lock()
	defer r.mu.Unlock()
	age := time.Since(r.polled)
	if age >= reservePollInterval && !r.polling && b.beginCall(b.ctx) == nil {
		r.polled, r.polling = time.Now(), true
		go func() {
			defer b.calls.Done()
			kept, err := query[bool](b.ctx, b, opHasReserve, recordArgs{}, nil)
			r.mu.Lock()
			defer r.mu.Unlock()
			r.available, r.polling = kept && err == nil, false
		}()
	}
	return r.available && age < 3*reservePollInterval
}

// Packs implements raidstorage.Foreteller. The leader tracks the packs of its backends itself.
func (b *client) Packs() uint64 { return 0 }
