package remote

import (
	"context"

	"github.com/zeoraid/raidstorage"
)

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
