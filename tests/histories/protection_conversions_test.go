package histories_test

// This file has the steps in which another program converts the database, and keeps its tids.

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

// convert empties all backends with rm -rf Data.fs* blobs/*, which leaves the table of 0.7.0, and installs a
// database with other blobs.
func (r *protRun) convert(stop func(), released bool) {
	if stop(); released {
		r.asReleased(r.names...)
	}
	converted := r.copyOf(r.model, filestorage.NoSync)
	for _, name := range r.names {
		r.forget(name)
		r.remove(r.file(name)+"*", r.blobDir(name)+"/*")
		r.place(name, r.file(name), r.read(r.file(converted)))
	}
	grows := r.oneIn(2)
	r.convertBlobs(grows)
	r.startOrForce()
	r.readAll()
	r.settleConvertedBlobs(grows)
}

// convertBlobs gives every blob other contents, in the model and on all backends.
func (r *protRun) convertBlobs(grows bool) {
	blobs := r.blobs()
	if r.follower != "" { // only a read drops outdated sums, and nothing reads a follower, which would then be no source
		r.remove(r.blobSums(r.follower))
	}
	r.editModel(func() {
		for _, b := range blobs {
			data := protConverted(b, grows)
			r.replace(r.blobFile(protModel, b), data)
			for _, name := range r.names {
				r.place(name, r.blobFile(name, b), data)
			}
		}
	})
}

func protConverted(b protBlob, grows bool) []byte {
	data := []byte(b.data)
	if data[0]++; grows {
		data = append(data, " converted"...)
	}
	return data
}

// settleConvertedBlobs checks that the blobs get sums although the backup had the former ones.
func (r *protRun) settleConvertedBlobs(grown bool) {
	if r.backup != nil && !grown && len(r.blobs()) > 0 { // the backup takes such a change for decay
		r.awaitDifferingBackup()
		r.mustVerify(raidstorage.VerifyOptions{AcceptDamage: true})
	}
	if r.oneIn(2) { // it must not depend on the verification
		r.checkBackup()
	}
	r.await(protUncovered)
	r.mustVerify(raidstorage.VerifyOptions{Repair: r.oneIn(2)})
	for _, b := range r.blobs() {
		r.wantBlob(b)
	}
	r.stop()
	r.start()
	r.wantSumsKept()
}

// protReordering describes a round trip through a database that returns the records of a transaction in another order.
type protReordering struct {
	all       bool // on all backends instead of one
	checksums bool // the transactions get new checksums instead of none
	index     bool // the old index stays, as the old sums do
	blobs     bool // the blobs are converted too
	released  bool // the old files are those of 0.7.0
}

func (r *protRun) reorder(how protReordering) {
	r.commitBlobs()                  // the index has several records in this transaction
	for range protPick(r, 0, 1, 4) { // the last block stays the same, or most of those that a start samples
		r.commitText(rotReachable-1, 30000)
	}
	if r.awaitHealth(); !how.checksums {
		r.dropChecksums()
	}
	if r.stop(); how.released {
		r.asReleased(r.names...)
	}
	names := r.names
	if !how.all {
		names = []string{protPick(r, r.full()...)}
	}
	r.note("reorder %v: %+v", names, how)
	logs := make(map[string][]byte)
	for _, name := range names {
		logs[name] = r.reordered(r.file(name), how.checksums)
		r.place(name, r.file(name), logs[name])
		if !how.index {
			r.remove(r.file(name) + ".index")
		}
	}
	grows := r.oneIn(2)
	if how.blobs {
		r.convertBlobs(grows)
	}
	before := len(r.soFar())
	if r.startOrForce(); how.index {
		r.wantIndexIgnored(names, r.soFar()[before:])
	}
	if how.all {
		r.readOrFail()
	} else {
		r.readAll()
	}
	if how.all && !how.index && r.backup == nil {
		r.settleAmbiguous()
	}
	r.settleRewritten()
	for name, log := range logs { // it has the same transactions, so not even a resync is called for
		r.wantInPlace(r.file(name), log)
	}
	if r.readAll(); how.blobs {
		r.settleConvertedBlobs(grows)
	}
}

// dropChecksums gives every backend a log as Python writes it, and waits for its adoption.
func (r *protRun) dropChecksums() {
	r.stop()
	for _, name := range r.names {
		r.place(name, r.file(name), r.reordered(r.file(name), false))
		r.remove(r.logSums(name), r.file(name)+".index")
	}
	r.start()
	r.awaitHealth()
}

// wantIndexIgnored checks the messages of a start. Readers need not notice a wrong index, because the first
// mismatch also makes the backend open its file again.
func (r *protRun) wantIndexIgnored(names, messages []string) {
	for _, name := range names {
		ignores := func(line string) bool {
			removes := strings.Contains(line, "has rewritten the data file")
			return (removes || strings.Contains(line, "ignoring the index")) && strings.Contains(line, r.file(name))
		}
		if name != r.follower && !slices.ContainsFunc(messages, ignores) {
			r.fatalf("backend %s trusts the index of its previous log", name)
		}
	}
}

// readOrFail is for a mirror whose backends may all fail at the read that meets the rewrite.
func (r *protRun) readOrFail() {
	for _, n := range r.rng.Perm(rotReachable + 1) {
		want, err := raidstorage.Load(r.ctx, r.model, raidstorage.OID(n))
		r.must("read the model", err)
		got, err := raidstorage.Load(r.ctx, r.m, raidstorage.OID(n))
		if rotIsAbsent(err) || err == nil && (got.Serial != want.Serial || !bytes.Equal(got.Data, want.Data)) {
			r.fatalf("object %d is %.40q at %v, %v; want %.40q at %v", n, got.Data, got.Serial, err, want.Data, want.Serial)
		}
	}
}

// reordered returns a sound log with the transactions of the one at path.
func (r *protRun) reordered(path string, checksums bool) []byte {
	name := r.tempName("reordered")
	path, log := r.file(name), protReverseRecords(r.read(path), checksums)
	if r.replace(path, log); checksums {
		_, err := filestorage.Rechecksum(r.ctx, path, path+".new", filestorage.InspectOptions{})
		r.must("rechecksum", err)
		path += ".new"
	}
	if report, err := filestorage.Check(r.ctx, path, filestorage.InspectOptions{}); err != nil || report.Findings > 0 {
		r.fatalf("the test has made an unsound log: %+v, %v", report, err)
	}
	return r.read(path)
}

// startOrForce starts the mirror on files that it may refuse, as long as it changes none.
func (r *protRun) startOrForce() {
	err := r.tryStart()
	if refusal, ok := errors.AsType[*raidstorage.StartError](err); !ok || !refusal.Forcible {
		r.must("start", err)
		return
	}
	r.note("refused: %v", err)
	r.checkConservation()
	r.force(r.full()[0])
}

// settleAmbiguous is for transactions without checksums that were reordered on every backend. They look like a damaged
// log that was copied, so the mirror warns, and the operator deletes the old sums, as the manual says.
func (r *protRun) settleAmbiguous() {
	r.verify(raidstorage.VerifyOptions{})
	if !slices.ContainsFunc(r.m.Status().Warnings, func(w raidstorage.Warning) bool { return w.Kind == raidstorage.WarningDamage }) {
		return
	}
	r.stop()
	for _, name := range r.names {
		r.remove(r.logSums(name))
	}
	r.startOrForce()
}

// settleRewritten makes the mirror read all of its logs, and follows its advice until all backends are in sync.
func (r *protRun) settleRewritten() {
	for range 4 {
		clean := r.verify(raidstorage.VerifyOptions{})
		problem := r.within(5*time.Second, protOutOfSync)
		if r.checkConservation(); clean && problem == "" {
			return
		}
		if rolledBack := r.rollBack(); problem != "" && !rolledBack {
			r.note("restart, because %s", problem)
			r.stop()
			r.startOrForce()
		}
	}
	r.fatalf("the mirror neither serves nor refuses the rewritten log: %s", protOutOfSync(r.m.Status()))
}
