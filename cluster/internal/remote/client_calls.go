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

// call makes one call, on a connection of its own.
func (b *borrowed) call(ctx context.Context, capability string, m message, back leaderPart) (message, error) {
	return beside(ctx, b, func(ctx context.Context) (message, error) {
		t, err := b.talk(ctx, capability)
		if err != nil {
			return m, err
		}
		defer t.end()
		return t.ask(ctx, m, back)
	})
}

// sure returns err, which is that of a call that changes something. If nobody knows whether it
// has, the storage refuses all that comes: who uses it has to borrow the member anew.
func (b *borrowed) sure(err error) error {
	if _, unanswered := errors.AsType[*unansweredError](err); unanswered {
		_ = b.zeo.Load().Close()
	}
	return err
}

// TruncateAfter implements raidstorage.Truncater. ZEO's client and server remember what there
// was, so the member is borrowed anew afterwards, and transactions that have begun are lost.
func (b *borrowed) TruncateAfter(ctx context.Context, tid, last raidstorage.TID) error {
	m, err := words(sayTruncate, cutOff{tid, last})
	if err == nil {
		_, err = b.call(ctx, "Truncater", m, nil)
	}
	if err != nil || tid >= last {
		return b.sure(err)
	}
	b.filled.Store(false)
	_, err = beside(ctx, b, func(ctx context.Context) (nothing, error) { return nothing{}, b.renew(ctx) })
	return err
}

var (
	_ raidstorage.KeptFinder    = (*borrowed)(nil)
	_ raidstorage.StagedPacker  = (*borrowed)(nil)
	_ raidstorage.PackEstimator = (*borrowed)(nil)
)

// packWords returns a call with the options of a pack.
func packWords(say string, opts raidstorage.PackOptions) (message, error) {
	return words(say, packed{opts.Through, opts.GC, opts.Decided}, opts.Garbage)
}

// Pack implements raidstorage.Packer: as the member does, or else as a ZEO server.
func (b *borrowed) Pack(ctx context.Context, opts raidstorage.PackOptions) error {
	if !b.use.Load().offers("GarbageFinder") {
		return b.zeo.Load().Pack(ctx, opts)
	}
	m, err := packWords(sayPack, opts)
	if err == nil {
		_, err = b.call(ctx, "GarbageFinder", m, nil)
	}
	b.zeo.Load().Packed()
	return b.sure(err)
}

// FindGarbage implements raidstorage.GarbageFinder.
func (b *borrowed) FindGarbage(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	m, err := packWords(sayFind, raidstorage.PackOptions{Through: through})
	if err == nil {
		m, err = b.call(ctx, "GarbageFinder", m, part(decide))
	}
	if err != nil {
		return nil, err
	}
	return m.list(0), nil
}

// FindKept implements raidstorage.KeptFinder.
func (b *borrowed) FindKept(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) (garbage, kept []raidstorage.OID, err error) {
	m, err := packWords(sayKept, raidstorage.PackOptions{Through: through})
	if err == nil {
		m, err = b.call(ctx, "KeptFinder", m, part(decide))
	}
	if err != nil {
		return nil, nil, err
	}
	return m.list(0), m.list(1), nil
}

// EstimatePack implements raidstorage.PackEstimator.
func (b *borrowed) EstimatePack(ctx context.Context, opts raidstorage.PackOptions) (e raidstorage.PackEstimate, err error) {
	m, err := packWords(sayEstimate, opts)
	if err == nil {
		m, err = b.call(ctx, "PackEstimator", m, nil)
	}
	if err == nil {
		err = m.read(&e)
	}
	return e, err
}

// StagePack implements raidstorage.StagedPacker. What the host has made ready ends with the
// connection.
func (b *borrowed) StagePack(ctx context.Context, opts raidstorage.PackOptions) (raidstorage.StagedPack, error) {
	m, err := packWords(sayStage, opts)
	if err != nil {
		return nil, err
	}
	t, err := b.stage(ctx, "StagedPacker", m, nil)
	if err != nil {
		return nil, err
	}
	return &stagedElsewhere{t}, nil
}

// stagedTalk is a connection on which the host has made something ready.
type stagedTalk struct {
	b      *borrowed
	talk   *talk
	forget func() bool
	ended  bool
}

// stage has the host make something ready, on a connection of its own.
func (b *borrowed) stage(ctx context.Context, capability string, m message, back leaderPart) (*stagedTalk, error) {
	t, err := beside(ctx, b, func(ctx context.Context) (*talk, error) {
		t, err := b.talk(ctx, capability)
		if err != nil {
			return nil, err
		}
		if _, err = t.ask(ctx, m, back); err != nil {
			t.end()
		}
		return t, err
	})
	if err != nil {
		return nil, err
	}
	return &stagedTalk{b: b, talk: t, forget: context.AfterFunc(b.ctx, t.end)}, nil
}

// end has the host remove what is ready still.
func (s *stagedTalk) end() {
	s.ended = true
	s.forget()
	s.talk.end()
}

// stagedElsewhere is a pack that another host has made ready.
type stagedElsewhere struct{ *stagedTalk }

// step makes a call about what is ready.
func (s *stagedTalk) step(ctx context.Context, say string, with any, back leaderPart) (message, error) {
	m, err := words(say, with)
	if s.ended {
		err = &raidstorage.InvalidError{Op: say, Reason: "the staged operation has already finished"}
	}
	if err != nil {
		return m, err
	}
	return beside(ctx, s.b, func(ctx context.Context) (message, error) { return s.talk.ask(ctx, m, back) })
}

// Relinked implements raidstorage.StagedPack.
func (s *stagedElsewhere) Relinked(ctx context.Context, after raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	m, err := s.step(ctx, sayRelinked, after, part(decide))
	if err != nil {
		return nil, err
	}
	return m.list(0), nil
}

// CatchUp implements raidstorage.StagedPack.
func (s *stagedElsewhere) CatchUp(ctx context.Context) error {
	_, err := s.step(ctx, sayCatchUp, nil, nil)
	return err
}

// Switch implements raidstorage.StagedPack.
func (s *stagedElsewhere) Switch(ctx context.Context) error {
	_, err := s.step(ctx, saySwitch, nil, nil)
	s.b.zeo.Load().Packed()
	return s.b.sure(err)
}

// End implements raidstorage.StagedPack.
func (s *stagedElsewhere) End(ctx context.Context) error {
	if s.ended {
		return nil
	}
	_, err := s.step(ctx, sayEnd, nil, nil)
	s.end()
	return err
}

var (
	_ raidstorage.Mender = (*borrowed)(nil)
	_ raidstorage.Prover = (*borrowed)(nil)
)

// pieceBytes is how much of a blob is sent at a time.
const pieceBytes = 1 << 20

// CheckRecord implements raidstorage.Mender. It asks nobody: a record is two pickles everywhere.
func (b *borrowed) CheckRecord(record []byte) (whole bool, err error) {
	rest, err := pickleref.Check(record)
	return err == nil && rest == 0, err
}

// MendRecord implements raidstorage.Mender.
func (b *borrowed) MendRecord(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID, damaged, good []byte) (kept string, err error) {
	if len(damaged) != len(good) {
		return "", &raidstorage.InvalidError{Op: "repair record", Reason: "the damaged and the good data differ in length"}
	}
	m, err := words(sayMend, revision{OID: oid, TID: tid})
	if err != nil {
		return "", err
	}
	m.bytes = append(append(make([]byte, 0, 2*len(good)), damaged...), good...)
	m.Size = len(m.bytes)
	if m, err = b.call(ctx, "Mender", m, nil); err == nil {
		err = m.read(&kept)
	}
	return kept, b.sure(err)
}

// BlobStamp implements raidstorage.Mender.
func (b *borrowed) BlobStamp(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID) (string, error) {
	return askAbout[string](ctx, b, sayStamp, revision{OID: oid, TID: tid}, nil)
}

// Prove implements raidstorage.Prover.
func (b *borrowed) Prove(ctx context.Context, tid raidstorage.TID, with *raidstorage.Record) (raidstorage.Proof, error) {
	if with == nil {
		return askAbout[raidstorage.Proof](ctx, b, sayProve, revision{TID: tid}, nil)
	}
	return askAbout[raidstorage.Proof](ctx, b, sayProve, revision{OID: with.OID, TID: tid, With: true}, with.Data)
}

// askAbout asks something about a record. A verification does that for many of them, so the
// connection is kept for the next one.
func askAbout[T any](ctx context.Context, b *borrowed, say string, r revision, data []byte) (told T, err error) {
	m, err := words(say, r)
	if err != nil {
		return told, err
	}
	m.bytes, m.Size = data, len(data)
	answer, err := beside(ctx, b, func(ctx context.Context) (message, error) {
		select {
		case t := <-b.idle:
			answer, err := b.askAndKeep(ctx, t, m)
			if _, gone := errors.AsType[*unansweredError](err); !gone || ctx.Err() != nil {
				return answer, err
			}
		default:
		}
		t, err := b.talk(ctx, "Mender")
		if err != nil {
			return m, err
		}
		return b.askAndKeep(ctx, t, m)
	})
	if err == nil {
		err = answer.read(&told)
	}
	return told, err
}

// askAndKeep makes a call that changes nothing, and keeps the connection if that can be used again.
func (b *borrowed) askAndKeep(ctx context.Context, t *talk, m message) (message, error) {
	answer, err := t.ask(ctx, m, nil)
	if err == nil {
		select {
		case b.idle <- t:
			return answer, nil
		default:
		}
	}
	t.end()
	return answer, err
}

// StageBlob implements raidstorage.Mender.
func (b *borrowed) StageBlob(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID, good raidstorage.BlobSum, blob io.Reader) (raidstorage.BlobMend, error) {
	m, err := words(sayStageBlob, revision{OID: oid, TID: tid, Good: good})
	if err != nil {
		return nil, err
	}
	piece := make([]byte, pieceBytes)
	t, err := b.stage(ctx, "Mender", m, func(context.Context) ([]byte, error) {
		n, err := io.ReadFull(blob, piece)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			err = nil // the host asks until nothing comes
		}
		return piece[:n], err
	})
	if err != nil {
		return nil, err
	}
	return &mendElsewhere{t}, nil
}

// mendElsewhere is a copy of a blob on another host.
type mendElsewhere struct{ *stagedTalk }

// Place implements raidstorage.BlobMend.
func (s *mendElsewhere) Place(ctx context.Context, damaged string) (kept string, err error) {
	m, err := s.step(ctx, sayPlace, damaged, nil)
	if err == nil {
		err = m.read(&kept)
	}
	return kept, s.b.sure(err)
}

// Discard implements raidstorage.BlobMend.
func (s *mendElsewhere) Discard() { s.end() }

// Room implements [raidstorage.RoomTeller], so that the leader can warn before another host runs
// out of space or inodes. Blobs are not counted. Hosts of earlier versions do not offer it.
func (b *borrowed) Room(ctx context.Context, _ bool) (room raidstorage.Room, err error) {
	answer, err := b.call(ctx, "RoomTeller", message{Say: sayUsage}, nil)
	if err == nil {
		err = answer.read(&room)
	}
	return room, err
}

var (
	_ raidstorage.Foreteller = (*view)(nil)
	_ raidstorage.Foreteller = (*startingView)(nil)
	_ raidstorage.Foreteller = (*borrowed)(nil)
)

const (
	// borrowedRoom is what another host is asked to have room for.
	borrowedRoom = 1 << 20
	// askRoomEvery is how often it is asked, while somebody wants to know.
	askRoomEvery = time.Second
)

// room is what another host has said: whether it keeps room for votes that are foretold.
type room struct {
	mu     sync.Mutex // guards the fields below
	kept   bool
	asked  time.Time // when it was last begun to ask
	asking bool
}

// Foretell implements raidstorage.Foreteller. Objects are not looked up there, as nobody waits for the network: a
// member of the leader's own host knows them. The room is as of a moment ago: if it is lost meanwhile, with the other
// copies' too, then the transaction fails in its finish.
func (b *borrowed) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	if voter != raidstorage.Storage(b) || len(plans) > 0 || size > borrowedRoom {
		return false
	}
	r := &b.room
	r.mu.Lock()
	defer r.mu.Unlock()
	age := time.Since(r.asked)
	if age >= askRoomEvery && !r.asking && b.begin(b.ctx) == nil {
		r.asked, r.asking = time.Now(), true
		go func() {
			defer b.calls.Done()
			kept, err := askAbout[bool](b.ctx, b, sayRoom, revision{}, nil)
			r.mu.Lock()
			defer r.mu.Unlock()
			r.kept, r.asking = kept && err == nil, false
		}()
	}
	return r.kept && age < 3*askRoomEvery
}

// Packs implements raidstorage.Foreteller. The leader knows itself when its members are packed.
func (b *borrowed) Packs() uint64 { return 0 }
