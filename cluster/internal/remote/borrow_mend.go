package remote

import (
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/pickleref"
)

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
