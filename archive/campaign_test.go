package archive_test

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestDamageHistories deletes, truncates and corrupts single objects of an archive and blobs of its
// source, between outages, restarts, a full store and months of expiry. It checks restores and the
// archive's reports against a journal. RAIDSTORAGE_ARCHIVE_HISTORIES sets the number of histories,
// and RAIDSTORAGE_FIRST the first seed. Object names and keys are random, so a seed repeats the
// faults of a history, but not always its result.
//
// Without rule B11: The header with the only copy of a key expires, and the server keeps verifying
// from its memory.
func TestDamageHistories(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_ARCHIVE_HISTORIES", seeded.Size(1, 3))
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { newCampaign(t, seed).play() })
		})
	}
}

// The costly kinds of database, by the seed modulo campaignKinds. Their histories are short.
const (
	campaignKinds    = 12
	withLargeBlob    = 5  // too large to be held in memory
	withLargeRecords = 8  // a base has several parts
	withManyBlobs    = 11 // likewise
)

// campaign is one history. Each of its episodes starts and ends with a healthy archive.
type campaign struct {
	*site
	rand     *rand.Rand
	kind     uint64
	costly   bool
	identity age.Identity // nil if the archive is not encrypted
	faulty   *faultyStore
	source   *faultySource
	server   *archive.Archiver
	stop     func() error // nil while the server is stopped

	journal   []journalTxn
	packed    storage.TID
	wholeFrom storage.TID // the log has had no damage since this transaction
	verified  time.Time   // the last verification that has been checked
	healing   bool
	broken    map[string]bool // the checks that have failed
	buffer    bytes.Buffer
}

func newCampaign(t *testing.T, seed uint64) *campaign {
	c := &campaign{rand: rand.New(rand.NewPCG(seed, 1)), kind: seed % campaignKinds, broken: make(map[string]bool)}
	c.costly = c.kind == withLargeBlob || c.kind == withLargeRecords || c.kind == withManyBlobs
	var opts archive.Options
	if c.rand.IntN(3) == 0 && c.kind != withManyBlobs {
		key, _, err := archive.GenerateKey()
		if err != nil {
			t.Fatal(err)
		}
		identities, err := age.ParseIdentities(bytes.NewReader(key))
		if err != nil {
			t.Fatal(err)
		}
		c.identity, opts.Key = identities[0], key
	}
	c.site = newSite(t, opts)
	c.cfg.Interval, c.cfg.NoExpire = 20*time.Second, c.rand.IntN(6) == 0
	if !c.costly {
		c.cfg.Retention = []time.Duration{2 * day, 10 * day, 30 * day}[c.rand.IntN(3)]
	}
	c.faulty = newFaultyStore(storeState{objects: c.store.snapshot(), injuries: map[string]injury{}, documents: map[string][]byte{}})
	c.source = &faultySource{Storage: c.db.(*memstorage.Storage), committed: make(chan struct{}, 1), spoiled: make(map[storage.TID][]byte)}
	c.Cleanup(c.stopServer)
	c.Logf("kind %d, encrypted %v, retention %v, no expiry by the server %v", c.kind, c.identity != nil, c.cfg.Retention, c.cfg.NoExpire)
	return c
}

func (c *campaign) play() {
	c.populate()
	if c.rand.IntN(2) == 0 {
		c.interruptBase(c.startServer)
	} else {
		c.startServer()
	}
	c.settle(checkHeals, time.Hour)
	episodes := []func(){c.damageArchive, c.damageArchive, c.damageSource, c.fillStore, func() { c.interruptBase(c.packSource) }}
	rounds := 2
	if !c.costly {
		episodes, rounds = append(episodes, c.damageArchive, c.damageSource, c.repairSource, c.passMonths, c.wrongClock), 6
	}
	for range rounds {
		c.work()
		episodes[c.rand.IntN(len(episodes))]()
		c.settle(checkHeals, 2*day)
		c.probe()
	}
}

// note logs a step of the history, which a failure prints.
func (c *campaign) note(format string, args ...any) {
	c.Helper()
	c.Logf("%s %s", time.Now().UTC().Format(time.DateTime), fmt.Sprintf(format, args...))
}

// breaks reports the first failure of a check. The history continues, to show the other faults.
func (c *campaign) breaks(check, format string, args ...any) {
	c.Helper()
	if !c.broken[check] {
		c.broken[check] = true
		c.Errorf("%s: %.1000s", check, fmt.Sprintf(format, args...))
	}
}

func (c *campaign) last() storage.TID { return c.journal[len(c.journal)-1].tid }

func (c *campaign) randomBytes(n int) []byte {
	data := make([]byte, n)
	rand.NewChaCha8([32]byte{0: byte(len(c.journal)), 1: byte(len(c.journal) >> 8), 2: byte(c.rand.Uint32())}).Read(data)
	return data
}

// write commits the root object, and the same blob for each of the objects. Padding adds a record of
// that size, which no later transaction replaces.
func (c *campaign) write(padding int, blob []byte, objects ...storage.OID) storage.TID {
	pass(time.Second)
	ctx, text := c.Context(), fmt.Sprint(len(c.journal))
	j := journalTxn{records: map[storage.OID][]byte{0: []byte(storagetest.Pickled(text))}}
	serial := func(oid storage.OID) storage.TID {
		rev, _ := c.db.LoadBefore(ctx, oid, storage.MaxTID)
		return rev.Serial
	}
	j.tid = storagetest.Transact(c, c.db, storage.Meta{Description: []byte(text)}, func(txn storage.Txn) error {
		for _, oid := range objects {
			j.records[oid] = []byte(blobRecord)
			if err := storage.StoreBlob(ctx, txn, oid, serial(oid), j.records[oid], bytes.NewReader(blob)); err != nil {
				return err
			}
		}
		if padding > 0 {
			j.records[99] = []byte(storagetest.Pickled(strings.Repeat(" ", padding)))
			c.ok(txn.Store(ctx, 99, 0, j.records[99]))
		}
		return txn.Store(ctx, 0, serial(0), j.records[0])
	})
	if len(objects) > 0 {
		j.blob = &journalBlob{tid: j.tid, data: blob}
	}
	c.journal = append(c.journal, j)
	select {
	case c.source.committed <- struct{}{}:
	default:
	}
	return j.tid
}

// change commits a small transaction, which usually replaces or adds blobs.
func (c *campaign) change() {
	oid := storage.OID(1 + c.rand.IntN(8))
	c.write(0, c.randomBytes(16+c.rand.IntN(2000)), []storage.OID{oid, oid + 1}[:c.rand.IntN(3)]...)
}

func (c *campaign) populate() {
	c.write(0, c.randomBytes(100), 100) // no later transaction replaces an object from 100 on
	switch c.kind {
	case withLargeBlob:
		c.write(0, c.randomBytes(8<<20+1), 101)
	case withLargeRecords:
		c.write(16<<20, nil)
	case withManyBlobs:
		oids := make([]storage.OID, 2048)
		for i := range oids {
			oids[i] = storage.OID(101 + i)
		}
		c.write(0, c.randomBytes(16), oids...)
	}
	for range 3 {
		c.change()
	}
}

// inSource reports whether no pack has removed b.
func (c *campaign) inSource(b *journalBlob) bool {
	for txn, err := range c.db.Iterate(c.Context(), b.tid, b.tid) {
		c.ok(err)
		for r := range txn.Records {
			if r.OpenBlob != nil {
				return true
			}
		}
	}
	return false
}

func (c *campaign) startServer() {
	server, err := archive.NewArchiver(c.faulty, c.cfg)
	c.ok(err)
	server.SetClaimPoll(day)
	ctx, cancel := context.WithCancel(c.Context())
	done := make(chan error)
	go func() { done <- server.Run(ctx, archive.Source{Storage: c.source, ID: "site"}) }()
	c.server, c.stop = server, sync.OnceValue(func() error {
		cancel()
		return <-done
	})
	synctest.Wait()
}

func (c *campaign) stopServer() {
	if c.stop != nil {
		_ = c.stop() // the next run uploads the rest
		c.stop = nil
	}
}

// restart restarts the server. In a crash, it cannot write to the store as it stops.
func (c *campaign) restart(crash bool) {
	c.note("restart, crash: %v", crash)
	if crash {
		c.faulty.downFor(day)
	}
	c.stopServer()
	c.faulty.downFor(0)
	c.startServer()
}

// expire does what an operator's daily job does.
func (c *campaign) expire() error {
	a, err := archive.Open(c.Context(), c.faulty, c.cfg.Options)
	if err == nil {
		_, err = a.Expire(c.Context(), archive.ExpireOptions{Retention: c.cfg.Retention})
	}
	return err
}

// wait lets time pass, and checks what the server has done and reported meanwhile.
func (c *campaign) wait(d time.Duration) {
	for ; d > 0; d -= day {
		pass(min(d, day))
		var starts []storeState
		var repeated [][]byte
		c.faulty.with(func() {
			starts, repeated, c.faulty.baseStarts, c.faulty.repeated = c.faulty.baseStarts, c.faulty.repeated, nil, nil
		})
		for _, s := range starts {
			c.checkBaseStart(s)
		}
		for _, data := range repeated {
			if b := c.blobIn(data); b.orphaned {
				b.orphaned = false
			} else {
				c.breaks(checkUploadOnce, "the blob of %v, among %d uploads", b.tid, len(repeated))
			}
		}
		if at := c.server.Status().Verified; at.After(c.verified) {
			c.verified = at
			c.checkVerification(c.faulty.state(), "the server")
		}
		if c.cfg.NoExpire && d >= day {
			_ = c.expire() // it may fail while the archive is damaged
		}
	}
}

// await waits until problem returns nil. If that takes longer than limit, the history ends.
func (c *campaign) await(check string, limit time.Duration, problem func() error) {
	c.Helper()
	start := time.Now()
	for step := time.Minute; ; step = min(4*step, max(day, limit/20)) {
		c.wait(step)
		err := problem()
		if err == nil {
			return
		}
		if time.Since(start) > limit {
			c.breaks(check, "after %v: %v", time.Since(start), err)
			c.FailNow()
		}
	}
}

// settle waits until the archive is healthy, and checks the blobs of the latest state.
func (c *campaign) settle(check string, limit time.Duration) {
	c.Helper()
	var out outcome
	c.await(check, limit, func() (err error) {
		out, err = c.healthProblem()
		return err
	})
	for b := range out.lacking {
		if b.safe {
			c.breaks(checkBlobKept, "the latest state lacks the blob of %v", b.tid)
		}
	}
	for b := range out.intact {
		b.safe = true
	}
	c.faulty.noteArchivedBlobs()
}

// catchUp waits until every transaction is archived.
func (c *campaign) catchUp(check string, limit time.Duration) {
	c.Helper()
	c.await(check, limit, func() error {
		if status := c.server.Status(); status.Archived != c.last() {
			return fmt.Errorf("the last transaction is %v, and the status is %+v", c.last(), status)
		}
		return nil
	})
}

// work commits a few transactions, between outages and restarts.
func (c *campaign) work() {
	for range 1 + c.rand.IntN(4) {
		c.change()
		switch c.rand.IntN(10) {
		case 0:
			c.faulty.downFor(time.Duration(1+c.rand.IntN(300)) * time.Second)
		case 1:
			c.restart(c.rand.IntN(2) == 0)
		case 2:
			c.wait(time.Duration(c.rand.IntN(180)) * time.Minute)
		}
		c.wait(time.Duration(c.rand.IntN(60)) * time.Second)
	}
	c.catchUp(checkHeals, time.Hour)
	if !c.costly {
		c.settle(checkHeals, 2*day)
	}
}

// packSource packs all transactions, which makes a base due within the retention period.
func (c *campaign) packSource() {
	c.note("pack through %v", c.last())
	c.packed = c.last()
	c.ok(c.source.Pack(c.Context(), storage.PackOptions{Through: c.packed}))
}

// awaitBase waits for a verified base that follows the last pack.
func (c *campaign) awaitBase() (b modelBase) {
	c.Helper()
	c.await(checkHeals, c.cfg.Retention+3*day, func() error {
		s := c.faulty.state()
		for _, b = range s.bases() {
			if b.from >= c.packed && s.reach(b) == c.last() && (s.verified(b) || c.beyondRepair(s)) {
				return nil
			}
		}
		return fmt.Errorf("there is no verified base after the pack; status: %+v", c.server.Status())
	})
	return b
}

// beyondRepair reports whether a blob is damaged both in the archive and in the source.
func (c *campaign) beyondRepair(s storeState) bool {
	return slices.ContainsFunc(c.journal, func(j journalTxn) bool { return j.blob != nil && !j.blob.safe && s.injured(j.blob) })
}

// passMonths runs the server for months, with routine packs. Outages interrupt its merges, bases,
// verifications and expiry.
func (c *campaign) passMonths() {
	c.note("months pass")
	for range 3 {
		c.work()
		c.packSource()
		c.faulty.with(func() { c.faulty.writesToOutage, c.faulty.outage = 1+c.rand.IntN(12), time.Minute })
		c.wait(time.Duration(10+c.rand.IntN(25)) * day)
	}
	c.faulty.with(func() { c.faulty.writesToOutage = 0 })
	c.wait(2 * day)
}

// damageSource loses or corrupts a blob of the source, and usually lets all earlier bases expire.
func (c *campaign) damageSource() {
	if c.rand.IntN(5) == 0 {
		c.stopServer()
		tid := c.write(0, c.randomBytes(50), storage.OID(1+c.rand.IntN(8)))
		c.note("the source loses the blob of %v before it is archived", tid)
		c.source.with(func() { c.source.spoiled[tid] = nil })
		c.journal[len(c.journal)-1].blob.gaps = true
		c.startServer()
		return
	}
	s := c.faulty.state()
	candidates := slices.DeleteFunc(slices.Clone(c.journal), func(j journalTxn) bool {
		return j.blob == nil || !j.blob.safe || s.injured(j.blob) || !c.inSource(j.blob)
	})
	if len(candidates) == 0 {
		return
	}
	b := candidates[c.rand.IntN(len(candidates))].blob
	how, data := spoil(c.rand, b.data)
	c.note("the source's blob of %v is %s", b.tid, how)
	c.source.with(func() { c.source.spoiled[b.tid] = data })
	if c.rand.IntN(3) == 0 {
		c.restart(false)
	}
	if c.rand.IntN(4) > 0 {
		c.packSource()
		c.awaitBase()
		warned := slices.ContainsFunc(c.server.Status().Alerts, func(a archive.Alert) bool { return a.Kind == archive.AlertBlobsDiffer })
		// Of many blobs, a verification compares only an eighth.
		if !warned && c.kind != withManyBlobs && c.inSource(b) && !c.beyondRepair(c.faulty.state()) {
			c.breaks(checkWarns, "status: %+v", c.server.Status())
		}
		c.wait(c.cfg.Retention + 2*day)
	}
}

// repairSource gives the source its blobs back.
func (c *campaign) repairSource() {
	c.note("the source's blobs are repaired")
	c.source.with(func() { clear(c.source.spoiled) })
	c.settle(checkHeals, 10*day)
}

// chooseInjury picks an object and its damage. Each kind of object is equally likely.
func (c *campaign) chooseInjury(s storeState) (injury, []byte) {
	byKind := make(map[string][]string)
	for key, o := range s.objects {
		if s.intact(key) && s.injuries[s.otherCopyOf(key)].how == "" && len(o.data) > 0 {
			byKind[objectKind(key)] = append(byKind[objectKind(key)], key)
		}
	}
	kinds := slices.Sorted(maps.Keys(byKind))
	keys := byKind[kinds[c.rand.IntN(len(kinds))]]
	if c.kind == withLargeBlob && c.rand.IntN(2) == 0 {
		keys = slices.DeleteFunc(slices.Clone(byKind["blob"]), func(key string) bool { return len(s.objects[key].data) < 1<<20 })
		keys = append(keys, byKind["header"]...)[:1]
	}
	if len(c.source.spoiled) > 0 && c.rand.IntN(4) == 0 { // the archive's copy of a blob that the source has damaged
		both := slices.DeleteFunc(slices.Clone(byKind["blob"]), func(key string) bool {
			_, spoiled := c.source.spoiled[c.blobIn(s.objects[key].data).tid]
			return !spoiled
		})
		if len(both) > 0 {
			keys = both
		}
	}
	slices.SortFunc(keys, func(a, b string) int { // newest first, and independent of random names
		x, y := s.objects[a], s.objects[b]
		return cmp.Or(y.at.Compare(x.at), cmp.Compare(len(x.data), len(y.data)), cmp.Compare(a, b))
	})
	in := injury{key: keys[int(c.rand.Float64()*c.rand.Float64()*float64(len(keys)))]}
	data := s.objects[in.key].data
	if objectKind(in.key) == "blob" {
		in.blob = c.blobIn(data)
	}
	in.how, data = spoil(c.rand, data)
	return in, data
}

// blobIn returns the blob that a stored object holds.
func (c *campaign) blobIn(data []byte) *journalBlob {
	if c.identity != nil {
		plain, err := age.Decrypt(bytes.NewReader(data), c.identity)
		c.ok(err)
		data, err = io.ReadAll(plain)
		c.ok(err)
	}
	same := func(other []byte) bool { return bytes.Equal(data, other) }
	for _, j := range c.journal {
		if j.blob != nil && (same(j.blob.data) || slices.ContainsFunc(j.blob.rotted, same)) {
			return j.blob
		}
	}
	return &journalBlob{} // a rotted copy, which no restore may return
}

// probe checks the archive, and then copies of it that each have one more damaged object.
func (c *campaign) probe() {
	s := c.faulty.state()
	var retained []storage.TID
	for i, j := range c.journal {
		if j.tid >= c.wholeFrom && (j.tid == c.last() || time.Since(c.journal[i+1].tid.Time()) < c.cfg.Retention) {
			if retained = append(retained, j.tid); !s.allows(j.tid) {
				c.breaks(checkRetention, "the objects for %v are gone", j.tid)
			}
		}
	}
	c.checkDelivery(s, retained[0], injury{})

	// A failed request is not damage, so it must not cost a blob.
	flaky := readOnly(s)
	flaky.failRead = 1 + c.rand.IntN(20)
	out := c.restoreFrom(flaky, archive.Target{AllowMissingBlobs: true})
	for b := range out.lacking {
		if b.safe {
			c.breaks(checkDelivers, "a failed download loses the blob of %v", b.tid)
		}
	}
	if out.err == nil && out.tid != c.last() {
		c.breaks(checkDelivers, "a failed download ends the restore at %v", out.tid)
	}

	for i := 0; i < 3 && (i == 0 || !c.costly); i++ {
		store := newFaultyStore(s)
		a, err := archive.Open(c.Context(), store, c.cfg.Options) // before the damage, as a server has
		c.ok(err)
		_, err = a.Timelines(c.Context())
		c.ok(err)
		in, data := c.chooseInjury(s)
		store.injure(in, data)
		c.checkDelivery(store.state(), 0, in)
		c.checkDelivery(store.state(), retained[c.rand.IntN(len(retained))], in)
		c.verify(a, store, c.rand.IntN(2) == 0)
	}
}

// damageArchive damages one object, and waits until the server has healed the archive.
func (c *campaign) damageArchive() {
	c.settle(checkHeals, 2*day)
	a, err := archive.Open(c.Context(), c.faulty, c.cfg.Options)
	c.ok(err)
	stopped := c.rand.IntN(3) == 0
	if stopped {
		c.stopServer()
	}
	in, data := c.chooseInjury(c.faulty.state())
	c.note("%s, server stopped: %v", in, stopped)
	c.faulty.injure(in, data)
	c.healing, c.verified = true, time.Now()
	if b := in.blob; b != nil {
		rotted, spoiled := c.source.spoiled[b.tid]
		if spoiled || !c.inSource(b) {
			b.safe, b.gaps = false, true
		}
		// A known limit: if neither side has the blob intact, the repair archives the source's copy.
		if rotted != nil {
			b.rotted = append(b.rotted, rotted)
		}
	}
	c.noteLostReferences(c.faulty.state(), in)
	c.checkDelivery(c.faulty.state(), 0, in)
	pass(time.Second)
	if c.costly || c.rand.IntN(3) == 0 {
		c.note("the operator verifies the archive")
		c.verify(a, c.faulty, true)
	}
	if c.rand.IntN(3) == 0 { // an outage interrupts the repair, if that needs a base
		c.faulty.with(func() { c.faulty.partsToOutage, c.faulty.outage = 1, 3*time.Second })
	}
	if stopped {
		c.startServer()
	}
	c.settle(checkHeals, 10*day) // a verification is weekly
	c.faulty.with(func() { c.faulty.partsToOutage = 0 })
	c.healing = false
	if kind := objectKind(in.key); kind == "segment" || kind == "part" {
		c.wholeFrom = c.last()
	}
}

// interruptBase lets cause start a base, and interrupts it after a part with an outage or a crash.
func (c *campaign) interruptBase(cause func()) {
	crash, outage := c.rand.IntN(2) == 0, []time.Duration{3 * time.Second, 10 * time.Minute}[c.rand.IntN(2)]
	c.note("the next base is interrupted; crash: %v, outage: %v", crash, outage)
	var before int
	tripped := make(chan struct{})
	c.faulty.with(func() {
		before, c.faulty.partsToOutage, c.faulty.outage, c.faulty.tripped = len(c.faulty.parts), 1, outage, tripped
	})
	cause()
	select {
	case <-tripped:
	case <-time.After(c.cfg.Retention + 3*day):
		c.breaks(checkHeals, "no base follows the pack; status: %+v", c.server.Status())
		c.FailNow()
	}
	synctest.Wait()
	c.faulty.noteArchivedBlobs()
	spare := 0
	if c.rand.IntN(3) == 0 {
		c.change()
		if c.kind != withManyBlobs && c.kind != withLargeRecords {
			spare = 1 // the stored part is the last one, which may have to grow
		}
	}
	if crash {
		c.restart(true)
	}
	c.awaitBase()
	var wasted []string // the uploads that no complete base needed; a repair may have added a second base
	c.faulty.with(func() { wasted = slices.Clone(c.faulty.parts[before:]) })
	for _, b := range c.faulty.state().bases() {
		for _, p := range b.parts {
			if i := slices.Index(wasted, p.key); i >= 0 {
				wasted = slices.Delete(wasted, i, i+1)
			}
		}
	}
	if len(wasted) > spare {
		c.breaks(checkResumes, "these parts were uploaded in vain: %v", wasted)
	}
	c.wait(day + time.Hour)
	s := c.faulty.state()
	for _, key := range wasted {
		if s.intact(key) && !c.cfg.NoExpire {
			c.breaks(checkNoLeftoverParts, "%s is still stored", key)
		}
	}
}

// fillStore fills the store shortly before a base and a large blob can expire, or while the server is
// stopped. Expiry must then make room for the backlog.
func (c *campaign) fillStore() {
	c.write(0, c.randomBytes(64<<10), 1)
	c.write(0, c.randomBytes(20), 1)
	c.settle(checkHeals, 2*day)
	c.wait(4 * time.Hour) // for the merge of their segments
	c.packSource()
	due := c.awaitBase().completed.Add(c.cfg.Retention)
	if c.beyondRepair(c.faulty.state()) { // no base may be verified, and then nothing expires
		return
	}
	c.wait(time.Until(due) - time.Hour)
	how := []string{"Expire", "a restarted server", "the running server"}[c.rand.IntN(3)]
	if c.cfg.NoExpire {
		how = "Expire"
	}
	if how != "the running server" {
		c.stopServer()
		pass(time.Until(due) + time.Hour)
	}
	c.note("the store is full, and %s must make room", how)
	var full int64
	c.faulty.with(func() { full = c.faulty.usedLocked() })
	c.faulty.with(func() { c.faulty.capacity = full + []int64{0, 0, 500, 3000}[c.rand.IntN(4)] })
	c.change()
	if how == "Expire" {
		if err := c.expire(); err != nil {
			c.breaks(checkFullStore, "Expire: %v", err)
			c.faulty.with(func() { c.faulty.capacity = 0 })
		}
	}
	if c.stop == nil {
		c.startServer()
	}
	c.catchUp(checkFullStore+" through "+how, day+2*time.Hour)
	c.await(checkFullStore+" through "+how, day+2*time.Hour, func() (err error) {
		c.faulty.with(func() {
			if used := c.faulty.usedLocked(); used > full-32<<10 {
				err = fmt.Errorf("%d of %d bytes are still in use", used, full)
			}
		})
		return err
	})
	c.faulty.with(func() { c.faulty.capacity = 0 })
}
