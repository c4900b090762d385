package remote

import (
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/nonpickle"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// call makes one RPC on a new connection.
func (c *client) call(ctx context.Context, capability string, m message, back callback) (message, error) {
	return withCall(ctx, c, func(ctx context.Context) (message, error) {
		conn, err := c.dialRPC(ctx, capability)
		if err != nil {
			return m, err
		}
		defer conn.abort()
		return conn.call(ctx, m, back)
	})
}

// closeIfUnknown returns err, the result of a modifying RPC. If the outcome is unknown, it closes
// the ZEO client, so that all further requests fail until the backend is dialed again.
func (c *client) closeIfUnknown(err error) error {
	if _, lost := errors.AsType[*noResponseError](err); lost {
		_ = c.zeo.Load().Close()
	}
	return err
}

// TruncateAfter implements storage.Truncater. The ZEO client and server both cache the end of
// the log, so it redials afterwards. Transactions in progress are lost.
func (c *client) TruncateAfter(ctx context.Context, tid, last storage.TID) error {
	m, err := newMessage(opTruncate, truncateArgs{tid, last})
	if err == nil {
		_, err = c.call(ctx, capTruncate, m, nil)
	}
	if err != nil || tid >= last {
		return c.closeIfUnknown(err)
	}
	c.nonEmpty.Store(false)
	return c.redial(ctx)
}

// packMessage returns a request that carries the options of a pack.
func packMessage(ctx context.Context, op string, opts storage.PackOptions) (message, error) {
	return newMessage(op, packArgs{opts.Through, opts.GC, opts.Decided, !olddata.IsRepeating(ctx)}, opts.Garbage)
}

// Pack implements storage.Packer. It uses ZEO's pack if the backend is not a GarbageFinder.
func (c *client) Pack(ctx context.Context, opts storage.PackOptions) error {
	if !c.offer.Load().has(capFindGarbage) {
		return c.zeo.Load().Pack(ctx, opts)
	}
	m, err := packMessage(ctx, opPack, opts)
	if err == nil {
		_, err = c.call(ctx, capFindGarbage, m, nil)
	}
	c.zeo.Load().Packed()
	return c.closeIfUnknown(err)
}

// FindGarbage implements storage.GarbageFinder.
func (c *client) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	m, err := packMessage(ctx, opFindGarbage, storage.PackOptions{Through: through})
	if err == nil {
		m, err = c.call(ctx, capFindGarbage, m, decision(decide))
	}
	if err != nil {
		return nil, err
	}
	reportNonPickles(ctx, m)
	return m.list(0), nil
}

// reportNonPickles passes on the report in the reply to a search for garbage. A host of an earlier release sends none.
func reportNonPickles(ctx context.Context, reply message) {
	var kept nonpickle.Kept
	if reply.decode(&kept) == nil {
		nonpickle.Report(ctx, kept)
	}
}

// FindKept implements storage.KeptFinder.
func (c *client) FindKept(ctx context.Context, through storage.TID, decide func(context.Context) error) (garbage, kept []storage.OID, err error) {
	m, err := packMessage(ctx, opFindKept, storage.PackOptions{Through: through})
	if err == nil {
		m, err = c.call(ctx, capFindKept, m, decision(decide))
	}
	if err != nil {
		return nil, nil, err
	}
	reportNonPickles(ctx, m)
	return m.list(0), m.list(1), nil
}

// EstimatePack implements storage.PackEstimator.
func (c *client) EstimatePack(ctx context.Context, opts storage.PackOptions) (e storage.PackEstimate, err error) {
	m, err := packMessage(ctx, opEstimatePack, opts)
	if err == nil {
		m, err = c.call(ctx, capEstimatePack, m, nil)
	}
	if err == nil {
		err = m.decode(&e)
	}
	return e, err
}

// StagePack implements storage.StagedPacker.
func (c *client) StagePack(ctx context.Context, opts storage.PackOptions) (storage.StagedPack, error) {
	m, err := packMessage(ctx, opStagePack, opts)
	if err != nil {
		return nil, err
	}
	staged, err := c.stage(ctx, capStagePack, m, nil)
	if err != nil {
		return nil, err
	}
	return &remotePack{staged}, nil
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
func (c *client) stage(ctx context.Context, capability string, m message, back callback) (*stagedConn, error) {
	conn, err := withCall(ctx, c, func(ctx context.Context) (*rpcConn, error) {
		conn, err := c.dialRPC(ctx, capability)
		if err != nil {
			return nil, err
		}
		if _, err = conn.call(ctx, m, back); err != nil {
			conn.abort()
		}
		return conn, err
	})
	if err != nil {
		return nil, err
	}
	return &stagedConn{client: c, conn: conn, unregister: context.AfterFunc(c.ctx, conn.abort)}, nil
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
func (s *stagedConn) step(ctx context.Context, op string, with any, back callback) (message, error) {
	m, err := newMessage(op, with)
	if s.closed {
		err = &storage.InvalidError{Op: op, Reason: "the staged operation has already finished"}
	}
	if err != nil {
		return m, err
	}
	return withCall(ctx, s.client, func(ctx context.Context) (message, error) { return s.conn.call(ctx, m, back) })
}

// Relinked implements storage.StagedPack.
func (s *remotePack) Relinked(ctx context.Context, after storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	m, err := s.step(ctx, opRelinked, after, decision(decide))
	if err != nil {
		return nil, err
	}
	return m.list(0), nil
}

// CatchUp implements storage.StagedPack.
func (s *remotePack) CatchUp(ctx context.Context) error {
	_, err := s.step(ctx, opCatchUp, nil, nil)
	return err
}

// Switch implements storage.StagedPack.
func (s *remotePack) Switch(ctx context.Context) error {
	_, err := s.step(ctx, opSwitch, nil, nil)
	s.client.zeo.Load().Packed()
	return s.client.closeIfUnknown(err)
}

// End implements storage.StagedPack.
func (s *remotePack) End(ctx context.Context) error {
	if s.closed {
		return nil
	}
	_, err := s.step(ctx, opEndPack, nil, nil)
	s.close()
	return err
}

// blobChunkSize is the number of bytes of a blob that one message carries.
const blobChunkSize = 1 << 20

// CheckRecord implements storage.Mender. It needs no RPC, because a record consists of two
// pickles on every backend.
func (c *client) CheckRecord(record []byte) (whole bool, err error) {
	rest, err := pickleref.Check(record)
	return err == nil && rest == 0, err
}

// MendRecord implements storage.Mender.
func (c *client) MendRecord(ctx context.Context, oid storage.OID, tid storage.TID, damaged, good []byte) (kept string, err error) {
	if len(damaged) != len(good) {
		return "", &storage.InvalidError{Op: "repair record", Reason: "the damaged and the good data differ in length"}
	}
	m, err := newMessage(opRepairRecord, recordArgs{OID: oid, TID: tid})
	if err != nil {
		return "", err
	}
	m.payload = append(append(make([]byte, 0, 2*len(good)), damaged...), good...)
	m.Size = len(m.payload)
	if m, err = c.call(ctx, capRepair, m, nil); err == nil {
		err = m.decode(&kept)
	}
	c.zeo.Load().Packed() // clears the cache, which may hold the damaged data
	return kept, c.closeIfUnknown(err)
}

// BlobStamp implements storage.Mender.
func (c *client) BlobStamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	return query[string](ctx, c, opBlobStamp, recordArgs{OID: oid, TID: tid}, nil)
}

// Prove implements storage.Prover.
func (c *client) Prove(ctx context.Context, tid storage.TID, with *storage.Record) (storage.Proof, error) {
	if with == nil {
		return query[storage.Proof](ctx, c, opVerifyChecksum, recordArgs{TID: tid}, nil)
	}
	return query[storage.Proof](ctx, c, opVerifyChecksum, recordArgs{OID: with.OID, TID: tid, With: true}, with.Data)
}

// query makes a read-only RPC about a record.
func query[T any](ctx context.Context, c *client, op string, r recordArgs, data []byte) (value T, err error) {
	m, err := newMessage(op, r)
	if err != nil {
		return value, err
	}
	m.payload, m.Size = data, len(data)
	return repeatable[T](ctx, c, capRepair, m)
}

// repeatable makes an RPC that may run twice. A verification makes many of them, so the connection is reused. If
// the idle connection turns out to be dead, the call is repeated on a new one.
func repeatable[T any](ctx context.Context, c *client, capability string, m message) (value T, err error) {
	result, err := withCall(ctx, c, func(ctx context.Context) (message, error) {
		if conn := c.takeReady(); conn != nil {
			result, err := c.callAndKeep(ctx, conn, m)
			if _, gone := errors.AsType[*noResponseError](err); !gone || ctx.Err() != nil {
				return result, err
			}
			c.discardIdle()
		}
		conn, err := c.dialKept(ctx, capability)
		if err != nil {
			return m, err
		}
		return c.callAndKeep(ctx, conn, m)
	})
	if err == nil {
		err = result.decode(&value)
	}
	return value, err
}

// callAndKeep makes a repeatable RPC, and keeps the connection if it succeeds.
func (c *client) callAndKeep(ctx context.Context, conn *keptConn, m message) (message, error) {
	result, err := conn.call(ctx, m, nil)
	if err != nil {
		conn.discard()
		return result, err
	}
	c.keepIdle(conn)
	return result, nil
}

// StageBlob implements storage.Mender.
func (c *client) StageBlob(ctx context.Context, oid storage.OID, tid storage.TID, good storage.BlobSum, blob io.Reader) (storage.BlobMend, error) {
	m, err := newMessage(opStageBlob, recordArgs{OID: oid, TID: tid, Good: good})
	if err != nil {
		return nil, err
	}
	chunk := make([]byte, blobChunkSize)
	source := &readers.Tracked{Reader: blob}
	staged, err := c.stage(ctx, capRepair, m, func(context.Context) (_ []byte, err error) {
		n := 0
		if err = source.Err; err == nil {
			n, err = io.ReadFull(source, chunk)
		}
		if damage := heal.DamageOf(err); damage != nil && c.carriesDamage() {
			if n == 0 {
				return nil, damagedEnd{damage}
			}
			return chunk[:n], nil
		}
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			err = nil // an empty chunk marks the end
		}
		return chunk[:n], err
	})
	if err != nil {
		return nil, err
	}
	return &remoteBlobRepair{staged}, nil
}

// remoteBlobRepair is a blob staged on another host.
type remoteBlobRepair struct{ *stagedConn }

// Place implements storage.BlobMend.
func (s *remoteBlobRepair) Place(ctx context.Context, damaged string) (kept string, err error) {
	m, err := s.step(ctx, opPlaceBlob, damaged, nil)
	if err == nil {
		err = m.decode(&kept)
	}
	return kept, s.client.closeIfUnknown(err)
}

// Discard implements storage.BlobMend.
func (s *remoteBlobRepair) Discard() { s.close() }

// Room implements [storage.RoomTeller], so that the leader can warn before another host runs
// out of space or inodes.
func (c *client) Room(ctx context.Context, countBlobs bool) (storage.Room, error) {
	m, err := newMessage(opDiskUsage, diskUsageArgs{countBlobs})
	if err != nil {
		return storage.Room{}, err
	}
	return repeatable[storage.Room](ctx, c, capDiskUsage, m)
}
