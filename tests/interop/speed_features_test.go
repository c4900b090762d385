//go:build interop && compare

package interop_test

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// A shape describes a database of any size n.
type shape struct {
	name   string // follows n in the table
	layout func(n int) layout
}

var (
	tinyTransactions = shape{"tiny transactions", func(n int) layout { return layout{Objects: n / 10, Revisions: 10} }}
	manyRevisions    = shape{"revisions of one object", func(n int) layout { return layout{Revisions: n} }}
	hugeTransaction  = shape{"objects in one transaction", func(n int) layout { return layout{Objects: n, PerTransaction: n} }}
	hugeChange       = shape{"changes in one transaction", func(n int) layout { return layout{Objects: n, PerTransaction: n, Revisions: 2} }}
	scatteredOIDs    = shape{"scattered oids", func(n int) layout { return layout{Objects: n, PerTransaction: 100, Scattered: true} }}
	largeRecords     = shape{"records of 1 MB", func(n int) layout { return layout{Objects: n, RecordBytes: 1e6} }}
	smallBlobs       = shape{"small blobs", func(n int) layout { return layout{Objects: n, PerTransaction: 10, BlobBytes: 100} }}
	blobRevisions    = shape{"revisions of one blob", func(n int) layout { return layout{Revisions: n, BlobBytes: 100} }}
	largeBlob        = shape{"MB in one blob", func(n int) layout { return layout{BlobBytes: n * 1e6} }}
	deletedObjects   = shape{"deleted objects", func(n int) layout { return layout{Objects: n, PerTransaction: 100, Deleted: true} }}
	manyMirrors      = shape{"mirrors", func(int) layout { return layout{} }}
)

// A sized shape is measured at n, and at a tenth of n.
type sized struct {
	shape
	n int
}

// A feature has a row of the table for each of its databases.
type feature struct {
	name      string
	ours      action
	peer      peer // optional
	databases []sized
}

// A peer is the Python counterpart of a feature.
type peer struct {
	name string
	run  action
}

// overZEO times the server while ZEO's client runs a work of features.py.
func overZEO(name, work string, databases ...sized) feature {
	return feature{name, serverWork(work, "zeo:$mirror"), peer{"`runzeo`", serverWork(work, "zeo:$runzeo")}, databases}
}

func protocolFeatures() []feature {
	return []feature{
		overZEO("Load", "load", sized{scatteredOIDs, 5000}, sized{largeRecords, 100}),
		overZEO("Load the oldest revision", "load_oldest", sized{manyRevisions, 20000}),
		overZEO("Commit", "commit", sized{tinyTransactions, 1000}, sized{hugeTransaction, 20000}, sized{largeRecords, 100}),
		overZEO("Resolve conflicts", "merge", sized{manyRevisions, 500}),
		overZEO("Upload", "commit", sized{smallBlobs, 500}, sized{largeBlob, 200}),
		overZEO("Download", "download", sized{smallBlobs, 500}, sized{largeBlob, 200}),
		overZEO("`history`", "history", sized{manyRevisions, 20000}),
		overZEO("`iterator`", "iterate", sized{tinyTransactions, 2000}, sized{hugeTransaction, 20000}),
		overZEO("`record_iternext`", "current_records", sized{scatteredOIDs, 5000}),
		overZEO("`undoLog`", "undo_log", sized{tinyTransactions, 20000}),
		overZEO("`undo`", "undo", sized{hugeChange, 50000}),
		overZEO("`pack`", "pack", sized{tinyTransactions, 20000}, sized{scatteredOIDs, 50000}, sized{blobRevisions, 1000}),
	}
}

// routeFeatures are the other ways from an application to a mirror.
func routeFeatures() []feature {
	through := func(name, work, target string, databases ...sized) feature {
		return feature{name, serverWork(work, target), peer{"`runzeo`", serverWork(work, "zeo:$runzeo")}, databases}
	}
	supplied := func(name, work string, databases ...sized) feature {
		return feature{name, wholeWork(work, "supplied:$mirror"), peer{"`runzeo`", wholeWork(work, "zeo:$runzeo")}, databases}
	}
	secure := func(name, work string, databases ...sized) feature {
		return feature{name, overTLS(work, "tls:$mirror"), peer{"`runzeo`", overTLS(work, "tls:$runzeo")}, databases}
	}
	return []feature{
		secure("TLS: load", "load", sized{scatteredOIDs, 5000}),
		secure("TLS: download", "download", sized{largeBlob, 200}),
		supplied("Supplied client: load", "load", sized{scatteredOIDs, 5000}),
		supplied("Supplied client: commit", "commit", sized{hugeTransaction, 20000}),
		supplied("Supplied client: download", "download", sized{smallBlobs, 500}),
		through("Proxy: load", "load", "zeo:$proxy", sized{scatteredOIDs, 5000}),
		through("Caching proxy: load", "load", "zeo:$cachingProxy", sized{scatteredOIDs, 5000}),
		through("Standby: load", "load", "zeo:$standby", sized{scatteredOIDs, 5000}),
		through("Standby: commit", "commit", "zeo:$standby", sized{tinyTransactions, 500}),
		through("Standby: download", "download", "zeo:$standby", sized{largeBlob, 200}),
	}
}

func serverFeatures() []feature {
	return []feature{
		{"First start and verification", firstStart, peer{}, []sized{{tinyTransactions, 200000}, {blobRevisions, 1000}}},
		{"Fill of an empty backend", firstFill, peer{}, []sized{{tinyTransactions, 200000}, {smallBlobs, 500}}},
		{"Idle for 6 s", idleMirrors, peer{}, []sized{{manyMirrors, 50}}},
		{"`verify -blobs`", commands("zeoraid verify -admin $admin -blobs"), peer{},
			[]sized{{tinyTransactions, 200000}, {smallBlobs, 500}}},
		{"`rewind`", commands("zeoraid rewind -admin $admin -to $created -yes"), peer{},
			[]sized{{tinyTransactions, 20000}, {hugeChange, 50000}}},
	}
}

func commandFeatures() []feature {
	script := func(name, args string) peer {
		return peer{"`" + name + "`", commands("python -m ZODB.scripts." + name + " " + args)}
	}
	copier := peer{"`copyTransactionsFrom`", wholeWork("copy", "file:$copy")}
	return []feature{
		{"`copy`", commands("zeoraid copy -blob-dir $blobs -dest-blob-dir $out/blobs $file $out/Data.fs"), copier,
			[]sized{{tinyTransactions, 2000}, {scatteredOIDs, 50000}, {blobRevisions, 1000}}},
		{"`copy` from a server", commands("zeoraid copy -blob-dir $out/blobs $mirror $out/Data.fs"),
			peer{"The same, `runzeo`", wholeWork("copy", "zeo:$runzeo")}, []sized{{tinyTransactions, 2000}}},
		{"`fs check`", commands("zeoraid fs check $file"), script("fsrefs", "$file"), []sized{{scatteredOIDs, 50000}}},
		{"`fs dump`", commands("zeoraid fs dump $file"), peer{"`fsdump`", commands("python -m ZODB.FileStorage.fsdump $file")},
			[]sized{{tinyTransactions, 20000}}},
		{"`fs recover`", commands("zeoraid fs recover $file $out/Data.fs"),
			peer{"`fsrecover`", commands("python -m ZODB.fsrecover $file $out/Data.fs")}, []sized{{tinyTransactions, 2000}}},
		{"`usage`", commands("zeoraid usage $file"), script("analyze", "$file"), []sized{{tinyTransactions, 20000}, {largeRecords, 100}}},
		{"`log`", commands("zeoraid log $file"), script("fstail", "-n $n $file"), []sized{{tinyTransactions, 20000}}},
		{"`show -all`", commands("zeoraid show $file -all"), peer{}, []sized{{scatteredOIDs, 50000}}},
		{"`show -history`", commands("zeoraid show $file 0x1 -history"), peer{}, []sized{{manyRevisions, 2000}}},
		{"`export`", commands("zeoraid export $file -oid 0x0 -force -before $end -o $out/root.zexp"), peer{},
			[]sized{{scatteredOIDs, 50000}}},
		{"`undelete`", undeleteAfterPack, peer{}, []sized{{deletedObjects, 20000}}},
	}
}

func archiveFeatures() []feature {
	backup := peer{"`repozo`, `cp`", commands(repozoBackup, "cp -a $blobs $out")}
	restore := peer{"`repozo`, `cp`", commands("python -m ZODB.scripts.repozo -R -r $repozo -o $out/Data.fs", "cp -a $blobs $out")}
	verify := peer{"`repozo`", commands("python -m ZODB.scripts.repozo -V -r $repozo")}
	fewer := sized{tinyTransactions, 20000}
	tiny := sized{tinyTransactions, 200000}
	blobs := sized{smallBlobs, 500}
	return []feature{
		{"Backup with `copy`", commands("zeoraid copy -blob-dir $blobs $file $newArchive"), backup, []sized{fewer, {largeRecords, 50}, blobs}},
		{"`restore`", commands("zeoraid restore -blob-dir $out/blobs $archive $out/Data.fs"), restore,
			[]sized{fewer, tiny, {largeRecords, 50}, blobs}},
		{"`backup verify`", commands("zeoraid backup verify -temp-dir $out $archive"), verify, []sized{fewer, tiny}},
		{"Encrypted backup", commands("zeoraid copy -key-file $key -blob-dir $blobs $file $newEncrypted"), backup, []sized{fewer, blobs}},
		{"Encrypted `restore`", commands("zeoraid restore -key-file $key -blob-dir $out/blobs $encrypted $out/Data.fs"), restore,
			[]sized{fewer, blobs}},
		{"Backup to S3", commands("zeoraid copy -blob-dir $blobs $file $newBucket"), backup, []sized{fewer, blobs}},
		{"`restore` from S3", commands("zeoraid restore -blob-dir $out/blobs $bucket $out/Data.fs"), restore, []sized{fewer, blobs}},
	}
}

// TestSpeedOfFeatures prints the table of docs/reference/performance.md: the CPU time of each feature, its ratio to
// that of the Python peer, and its growth from a tenth of the size. Rows are the subtests
// GROUP/FEATURE/SHAPE, so that -run 'Features/ZEO/iterator/tiny' measures one.
func TestSpeedOfFeatures(t *testing.T) {
	bench := newFeatureBench(t)
	var table strings.Builder
	table.WriteString("| | Database | CPU time in ms | Growth | Ratio |\n| --- | --- | --- | --- | --- |\n")
	for _, group := range []struct {
		name     string
		features []feature
		peer     string // of the rows that name none
	}{
		{"ZEO protocol", protocolFeatures(), "`runzeo`"},
		{"Other routes", routeFeatures(), "`runzeo`"},
		{"Blobs of Plone", imageFeatures(), "`runzeo`"},
		{"Server", serverFeatures(), ""},
		{"Commands", commandFeatures(), ""},
		{"Archives", archiveFeatures(), "`repozo`, `cp`"},
		{"Go library", append(libraryFeatures(), embeddedBackupFeatures()...), "`FileStorage`"},
		{"Named keys", keyFeatures(), "bbolt"},
	} {
		t.Run(group.name, func(t *testing.T) {
			table.WriteString(tableRow("**"+group.name+"**", "", "", "", group.peer))
			for _, f := range group.features {
				for _, db := range f.databases {
					t.Run(fmt.Sprintf("%s/%d %s", strings.ReplaceAll(f.name, "`", ""), db.n, db.name), func(t *testing.T) {
						table.WriteString(bench.row(t, f, db, group.peer))
					})
				}
			}
		})
	}
	fmt.Print(table.String())
}

// row measures a feature on one shape, and returns the line of the table.
func (b *featureBench) row(t *testing.T, f feature, db sized, usualPeer string) string {
	tenth := b.measure(t, f.ours, sized{db.shape, db.n / 10})
	full := b.measure(t, f.ours, db)
	ratio := ""
	if f.peer.run != nil {
		ratio = fmt.Sprintf("%.2f", float64(full)/float64(b.measure(t, f.peer.run, db)))
		if f.peer.name != usualPeer {
			ratio += " (" + f.peer.name + ")"
		}
	}
	milliseconds := int(full.Round(time.Millisecond).Milliseconds())
	growth := fmt.Sprintf("%.1f", float64(full)/float64(tenth))
	return tableRow(f.name, withCommas(db.n)+" "+db.name, withCommas(milliseconds), growth, ratio)
}

func tableRow(cells ...string) string {
	return strings.ReplaceAll("| "+strings.Join(cells, " | ")+" |\n", "  ", " ")
}

func withCommas(n int) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", withCommas(n/1000), n%1000)
}
