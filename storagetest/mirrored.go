package storagetest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// RunMirrored tests that a backend, or a wrapper around one, can be mirrored. It complements [Run], which tests a storage on its
// own. Each parallel subtest mirrors a new backend with a plain file, and takes one of the two through a fault: an outage, a
// lost reply, a missed pack, a restart, a lost blob or a flipped bit. After the resync or repair, each backend alone must return
// the right data. The subtests use blobs, undo and packs if the backend supports them. Their records are ZODB pickles. After
// the backend's files are removed, its Open must fail if [storage.MustExist] is true, and its [storage.Checker] must fail too.
//
// A fault that cannot be injected into the backend gets no subtest. RunMirrored logs those faults, and what each one needs.
// It does not kill the process, so it cannot show that Finish is durable.
//
// newBackend returns an empty backend that keeps its files, if it has any, in the empty directory dir. The mirror opens and
// closes it several times. Test a wrapper around a backend of package filestorage with a BlobDir: the suite damages only
// the files of that package.
func RunMirrored(t *testing.T, newBackend func(t testing.TB, dir string) storage.Backend) {
	t.Helper()
	cases, untested := mirroredCases(t, newBackend)
	if len(untested) > 0 {
		t.Logf("not tested: %s", strings.Join(untested, "; "))
	}
	for _, c := range cases {
		t.Run(c.Subject+"/"+c.Name, func(t *testing.T) {
			t.Parallel()
			c.Run(t)
		})
	}
}

// The names of the two backends.
const (
	testedName = "tested"
	plainName  = "plain"
)

// mirroredCases returns the cases whose faults can be injected, and describes the others. It tries a backend to find out.
func mirroredCases(t testing.TB, newBackend func(testing.TB, string) storage.Backend) (cases []Case, untested []string) {
	t.Helper()
	const (
		resync     = "a resync with Restore"
		blobRepair = "a repair with StageBlob, which a wrapper must offer as a storage.Mender, and override if it changes blobs"
	)
	var lacks shortcomings
	runBounded(t, defaultTimeout, func(t testing.TB) { lacks = newPair(t, newBackend).probe() })
	add := func(c Case, needs string) {
		if needs == "" {
			cases = append(cases, c)
		} else {
			untested = append(untested, fmt.Sprintf("%s %s, which needs %s", c.Subject, c.Name, needs))
		}
	}
	for _, fault := range []struct {
		name   string
		run    func(p *pair, victim *replica)
		remedy string    // names the method that a wrapper may have missed
		needs  [2]string // what the fault lacks on each backend
	}{
		{"outage", (*pair).outage, resync, [2]string{}},
		{"lost reply", (*pair).loseReplies, resync, [2]string{}},
		{"missed pack", (*pair).missPack, resync + " and Pack", [2]string{lacks.packs, lacks.packs}},
		{"restart", (*pair).restart, "Close and Open", [2]string{}},
		{"lost blob", (*pair).loseBlobs, blobRepair, [2]string{lacks.blobFiles, lacks.blobs}},
		{"flipped bit in a blob", (*pair).flipBlobs, blobRepair, [2]string{lacks.blobFiles, lacks.blobs}},
		{"flipped bit in a record", (*pair).flipRecord, "a repair with MendRecord, or " + resync, [2]string{lacks.dataFile, ""}},
	} {
		for i, name := range []string{testedName, plainName} {
			c := Case{Subject: fault.name, Name: "on the " + name + " backend"}
			c.Run = withPair(newBackend, func(p *pair) {
				victim, other := p.replicas[i], p.replicas[1-i]
				fault.run(p, victim)
				p.writeHistory()
				p.wantInSync()
				p.checkAlone(victim, other, ", after "+fault.remedy)
				p.checkAlone(other, victim, "")
				p.wantNoFindings()
			})
			add(c, fault.needs[i])
		}
	}
	add(Case{Subject: "lost files", Name: "before Open", Run: withPair(newBackend, (*pair).openWithoutFiles)}, lacks.files)
	add(Case{Subject: "lost files", Name: "before Check", Run: withPair(newBackend, (*pair).checkWithoutFiles)}, lacks.check)
	return cases, untested
}

// withPair returns a test that passes a new pair with some history to run.
func withPair(newBackend func(testing.TB, string) storage.Backend, run func(*pair)) func(testing.TB) {
	return func(t testing.TB) {
		runBounded(t, defaultTimeout, func(t testing.TB) {
			p := newPair(t, newBackend)
			p.writeHistory()
			run(p)
		})
	}
}

// pair is a mirror of the tested backend and a plain one. Its methods fail the test.
type pair struct {
	testing.TB
	ctx      context.Context
	cfg      raidstorage.Config
	mirror   *raidstorage.Mirror
	replicas [2]*replica
	can      Capability // of the mirror
	data     expected
}

// replica is one backend of a pair.
type replica struct {
	name, dir string
	backend   storage.Backend // without faults
	faults    *FaultyStorage  // has no storage of its own
}

func newPair(t testing.TB, newBackend func(testing.TB, string) storage.Backend) *pair {
	ctx, cancel := context.WithTimeout(t.Context(), defaultTimeout)
	t.Cleanup(cancel)
	p := &pair{TB: t, ctx: ctx, cfg: raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		RetryMin:   time.Millisecond,
		RetryMax:   time.Second,
		CacheBytes: -1, // it would hide damage
		Logger:     slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	}}
	for i, name := range []string{testedName, plainName} {
		r := &replica{name: name, dir: t.TempDir(), faults: Faulty(nil)}
		if name == testedName {
			r.backend = newBackend(t, r.dir)
		} else {
			opts := filestorage.Options{BlobDir: filepath.Join(r.dir, "blobs")}
			r.backend = filestorage.Backend(name, filepath.Join(r.dir, "Data.fs"), opts)
		}
		if r.backend.Open == nil {
			t.Fatalf("the backend has no Open function")
		}
		faulty := r.backend
		faulty.Name, faulty.Open = name, r.open
		p.replicas[i], p.cfg.Backends = r, append(p.cfg.Backends, faulty)
	}
	p.start()
	t.Cleanup(p.stop)
	p.can = CapabilitiesOf(p.mirror)
	return p
}

func (r *replica) open(ctx context.Context) (storage.Storage, error) {
	s, err := r.backend.Open(ctx)
	if err != nil {
		return nil, err
	}
	return r.faults.reopen(s)
}

func (p *pair) must(what string, err error) {
	p.Helper()
	if err != nil {
		p.Fatalf("%s: %v", what, err)
	}
}

func (p *pair) start() {
	mirror, err := raidstorage.Open(p.ctx, p.cfg)
	p.must("open the mirror", err)
	p.mirror = mirror
	p.rejoin()
}

func (p *pair) stop() {
	if err := p.mirror.Close(); err != nil {
		p.Errorf("close the mirror: %v", err)
	}
}

// rejoin ends all faults, and waits until both backends are in sync.
func (p *pair) rejoin() {
	p.Helper()
	for _, r := range p.replicas {
		r.faults.heal()
		err := p.mirror.Recover(p.ctx, r.name)
		if errors.Is(err, ErrInjected) { // an attempt had begun before
			err = p.mirror.Recover(p.ctx, r.name)
		}
		p.must("resync of the "+r.name+" backend, which uses Restore there and Iterate on the other", err)
	}
}

// cutOff makes victim unreachable, and commits without it.
func (p *pair) cutOff(victim *replica) {
	victim.faults.CutOff()
	p.writeHistory()
}

func (p *pair) outage(victim *replica) {
	p.cutOff(victim)
	p.checkData("the mirror without the "+victim.name+" backend", p.mirror)
	p.rejoin()
}

// loseReplies lets a vote and a finish take effect without the mirror learning of it.
func (p *pair) loseReplies(victim *replica) {
	for _, call := range []Call{CallVote, CallFinish} {
		victim.faults.Inject(Fault{Call: call, Kind: LoseReply, Times: 1})
		p.writeHistory()
		p.rejoin()
	}
}

// missPack packs both backends, so that each must find the same garbage, and then only one.
func (p *pair) missPack(victim *replica) {
	p.pack()
	p.writeHistory() // the victim keeps objects that become garbage during its outage
	p.cutOff(victim)
	p.pack()
	p.rejoin()
	if !p.can.Has(GarbageFinder) { // such a backend keeps the garbage until the next pack
		p.pack()
	}
}

// restart opens the victim on its own in between. A resync would hide that it has lost commits.
func (p *pair) restart(victim *replica) {
	p.stop()
	if files, _ := os.ReadDir(victim.dir); len(files) > 0 {
		s, err := p.openAlone(victim)
		p.must("Open of the closed "+victim.name+" backend", err)
		p.checkData("the reopened "+victim.name+" backend", s)
		p.must("Close", s.Close())
	}
	p.start()
}

func (p *pair) loseBlobs(victim *replica) {
	p.damage(victim, isBlobFile, os.Remove)
}

func (p *pair) flipBlobs(victim *replica) {
	p.damage(victim, isBlobFile, flipMiddleBit)
}

func (p *pair) flipRecord(victim *replica) {
	p.writeLargeRecord() // it covers the middle of the file
	p.writeHistory()
	p.damage(victim, isDataFile, flipMiddleBit)
}

// damage applies harm to some of the victim's files. Readers must not notice, and a repair must restore the files.
func (p *pair) damage(victim *replica, matches func(path string) bool, harm func(path string) error) {
	files := p.findFiles(victim.dir, matches)
	if len(files) == 0 {
		p.Fatalf("the %s backend has no file to damage", victim.name)
	}
	wasTransformed := !anyShowsBlob(files)
	for _, path := range files {
		p.must("damage a file", harm(path))
	}
	p.checkData("the mirror with the damaged "+victim.name+" backend", p.mirror)
	p.repair(files)
	if wasTransformed && anyShowsBlob(files) {
		p.Errorf("a repair has stored a blob untransformed below the wrapper: StageBlob must transform it as StoreBlob does")
	}
}

// repair does what an operator would: a repair in place, and a resync of a backend for which that fails. Below a wrapper
// that changes blobs, no other copy satisfies the sums of a damaged blob, so its file must be removed first.
func (p *pair) repair(damaged []string) {
	if report := p.repairInPlace(); report.Repaired == report.Findings || !isBlobFile(damaged[0]) {
		p.resync()
		return
	}
	for _, path := range damaged {
		p.must("remove a damaged blob", os.RemoveAll(path))
	}
	p.resync()
	p.repairInPlace()
	p.resync() // a failed repair starts one, and the checks that name its cause need both backends
}

func (p *pair) repairInPlace() raidstorage.VerifyReport {
	report, err := p.mirror.Verify(p.ctx, raidstorage.VerifyOptions{Blobs: true, Repair: true})
	p.must("Verify", err)
	return report
}

func (p *pair) resync() {
	for _, r := range p.replicas {
		err := p.mirror.RecoverWith(p.ctx, r.name, raidstorage.RecoverOptions{Rollback: true})
		p.must("resync of the "+r.name+" backend after a repair", err)
	}
}

func (p *pair) wantInSync() {
	for _, b := range p.mirror.Status().Backends {
		if b.State != raidstorage.StateInSync {
			p.Fatalf("the %s backend is %v after commits without a fault: %s", b.Name, b.State, b.Reason)
		}
	}
}

// checkAlone reads all data from r while the other backend is disabled.
func (p *pair) checkAlone(r, other *replica, after string) {
	p.must("Disable", p.mirror.Disable(p.ctx, other.name, "to read from the other backend"))
	p.checkData("the "+r.name+" backend alone"+after, p.mirror)
	p.rejoin()
}

// wantNoFindings also compares the old revisions and the metadata.
func (p *pair) wantNoFindings() {
	report, err := p.mirror.Verify(p.ctx, raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
	p.must("Verify", err)
	if report.Findings > 0 {
		p.Fatalf("Iterate yields different logs on the two backends: %v", report.Listed[0])
	}
}
