package raidstorage

// This file presents the mirror to the packages compare and verify. The adapters are separate,
// unexported types, because methods on Mirror would become public API.

import (
	"context"
	"iter"
	"log/slog"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/verify"
)

var (
	_ compare.Env    = mirrorEnv{}
	_ verify.Mirror  = mirrorEnv{}
	_ verify.Locked  = lockedMirror{}
	_ verify.Replica = (*session)(nil)
)

func newVerifier(m *Mirror) *verify.Verifier {
	return verify.New(m.env(), verify.Config{
		Clock: m.now, ProgressInterval: progressEvery, RetryDelay: m.cfg.RetryMin, CopyBlobs: m.cfg.AutoRecover == AutoRecoverOn,
	})
}

// mirrorEnv implements compare.Env and verify.Mirror, which document its methods.
type mirrorEnv struct{ m *Mirror }

func (m *Mirror) env() mirrorEnv { return mirrorEnv{m} }

func (e mirrorEnv) ReadTimeout() time.Duration               { return e.m.readTimeout() }
func (e mirrorEnv) PackTimeout() time.Duration               { return e.m.tuned().Timeouts.Pack }
func (e mirrorEnv) Detached(d time.Duration) deadline.Policy { return e.m.detached(d) }
func (e mirrorEnv) LastTID() TID                             { return e.m.view.Load().last }
func (e mirrorEnv) Logger() *slog.Logger                     { return e.m.cfg.Logger }
func (e mirrorEnv) PartialBlobsChanged()                     { e.m.updateBlobWarning() }

func (e mirrorEnv) View() verify.View {
	v := e.m.view.Load()
	return verify.View{Last: v.last, Serving: asReplicas(v.sessions), LeftOut: e.m.notIn(v)}
}

func (e mirrorEnv) Membership() verify.Membership {
	record := e.m.ledger.current()
	full := 0
	for _, name := range record.Members {
		if role := record.Roles[name]; role.Actual == RoleFull || role.Configured == RoleFull {
			full++
		}
	}
	return verify.Membership{
		InSync: record.InSync, FullBackends: full, PackHorizon: record.PackHorizon, Unpacked: record.Unpacked, Uneven: record.uneven(),
	}
}

func (e mirrorEnv) Lock(ctx context.Context) (verify.Locked, error) {
	if err := e.m.pipeline.hold(ctx); err != nil {
		return nil, err
	}
	return lockedMirror(e), nil
}

func (e mirrorEnv) Iterate(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	return e.m.Iterate(ctx, from, through)
}

func (e mirrorEnv) Background(ctx context.Context, operation string, yield func()) (done func(), err error) {
	shared, err := e.m.exclusion.yielding(ctx, operation, yield, func(string) {})
	if err != nil {
		return nil, err
	}
	return func() { e.m.exclusion.leave(shared) }, nil
}

func (e mirrorEnv) BlobReplicas(serving []verify.Replica, tid TID) (replicas []verify.Replica, complete bool) {
	replicas, complete = slices.Clone(serving), true
	for _, s := range e.m.snapshots() {
		switch {
		case s.role.Actual == RoleSpare || slices.Contains(serving, verify.Replica(s.session)):
		case s.state == StateFollowing && s.session != nil && s.lastTID >= tid:
			replicas = append(replicas, s.session)
		default:
			complete = false
		}
	}
	return replicas, complete
}

func (e mirrorEnv) LostBlobs() *verify.BlobList { return e.m.ledger.current().LostBlobs.internal() }

func (e mirrorEnv) UpdateLostBlobs(ctx context.Context, edit func(*verify.BlobList) *verify.BlobList) error {
	return e.m.ledger.setLost(ctx, edit)
}

// notIn returns the names of the backends that do not serve v.
func (m *Mirror) notIn(v *view) (names []string) {
	for _, snap := range m.snapshots() {
		if !slices.ContainsFunc(v.sessions, func(s *session) bool { return s.b == snap.backend }) {
			names = append(names, snap.name)
		}
	}
	return names
}

// lockedMirror implements verify.Locked. It exists only while the commit slot is held.
type lockedMirror struct{ m *Mirror }

func (l lockedMirror) Unlock() { l.m.pipeline.unlock() }

func (l lockedMirror) Live() []verify.Replica {
	live, _ := l.m.members()
	return asReplicas(live)
}

func (l lockedMirror) Read(ctx context.Context, replicas []verify.Replica, read func(context.Context, verify.Replica) (any, error)) []verify.Result {
	sessions := convertAll(replicas, func(r verify.Replica) *session { return r.(*session) })
	results := round(ctx, l.m, "compare", sessions, l.m.readTimeout(),
		func(ctx context.Context, _ int, s *session) (any, error) { return read(ctx, s) }, nil)
	return convertAll(results, func(r result[any]) verify.Result { return verify.Result{Value: r.value, Err: r.err} })
}

func (l lockedMirror) Write(ctx context.Context, target verify.Replica, write func(context.Context) (string, error)) (string, error) {
	r := round(context.WithoutCancel(ctx), l.m, "mend", []*session{target.(*session)}, l.m.tuned().Timeouts.Vote,
		func(ctx context.Context, _ int, _ *session) (string, error) { return write(ctx) }, nil)[0]
	return r.value, r.err
}

func (l lockedMirror) Degrade(ctx context.Context, names []string, reason func(name string) string) (kept string, err error) {
	m := l.m
	wrong := slices.DeleteFunc(slices.Clone(m.backends), func(b *backend) bool { return !slices.Contains(names, b.cfg.Name) })
	if err := m.checkStaying(ctx, wrong, max(1, m.tuned().WriteQuorum, m.tuned().StartQuorum)); err != nil {
		if ctx.Err() != nil {
			return "", err
		}
		return err.Error(), nil
	}
	if err := m.ledger.dropDamaged(context.WithoutCancel(ctx), wrong, reason); err != nil {
		return "", unavailable(err)
	}
	return "", nil
}

func (l lockedMirror) MarkDamaged(ctx context.Context, name, reason string) error {
	record := l.m.ledger.current()
	if slices.Contains(record.Damaged, name) {
		return nil
	}
	next := record.next(l.m.now(), "verification found damage; "+reason)
	next.Damaged = append(next.Damaged, name)
	return l.m.ledger.set(context.WithoutCancel(ctx), next)
}

func (l lockedMirror) Repaired(name, reason string) {
	m := l.m
	if b := m.backendNamed(name); b != nil {
		b.repairs.Add(1)
		m.emit(Event{Kind: EventRepair, Backend: name, Reason: reason})
	}
}

// A session is a compare.Replica and a verify.Replica.

func (s *session) Name() string                      { return s.b.cfg.Name }
func (s *session) Storage() Storage                  { return s.storage }
func (s *session) Timed() Storage                    { return s.timely }
func (s *session) Failed() bool                      { return s.dead.Load() }
func (s *session) Fail(reason error)                 { s.fault(reason) }
func (s *session) AwaitReleases(ctx context.Context) { s.awaitReleases(ctx) }
func (s *session) CountRepair()                      { s.b.repairs.Add(1) }

func asReplicas(sessions []*session) []verify.Replica {
	return convertAll(sessions, func(s *session) verify.Replica { return s })
}
