package usage

import (
	"cmp"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/storage"
)

// blobClass is the class of the records that have blobs.
const blobClass = "ZODB.blob.Blob"

// summarize completes the report after the log has been read.
func (sc *scan) summarize(ctx context.Context, through storage.TID, load objgraph.Loader) error {
	r, now := &sc.report, sc.now
	// An iteration does not show the checksums of transactions, but the size of the storage includes them.
	checksums := max(0, min(sc.progress.TotalBytes-fileHeader-now.bytes, int64(checksum.MaxGrowth)*now.transactions))
	r.Transactions, r.Bytes = now.transactions, fileHeader+now.bytes+checksums
	r.MetadataBytes += fileHeader + checksums
	perTransaction := float64(checksums) / float64(max(1, now.transactions))

	full := newPackModel(now, storage.MaxTID)
	if err := full.decide(ctx, through, sc.opts); err != nil {
		return err
	}
	pack := full.estimate(0, perTransaction)
	r.Packs = []Pack{pack}
	switch {
	case sc.retained == nil: // without later transactions, both packs are the same
	case sc.packed > sc.packTime: // a pack to a time before the last one does nothing
		pack = Pack{GC: true}
	default:
		if err := sc.retained.decide(ctx, through, sc.opts); err != nil {
			return err
		}
		pack = sc.retained.estimate(sc.opts.Days, perTransaction)
	}
	if pack.Days = sc.opts.Days; pack.Days > 0 {
		r.Packs = append(r.Packs, pack)
	}
	sc.checkReferences(ctx, full.walk, load)

	r.LargestObjects = []Object{}
	largest := sc.countCurrent(full)
	paths := make([][]storage.OID, len(largest))
	for i, id := range largest {
		if full.walk.Reached(id) {
			paths[i] = full.walk.Path(id)
		}
	}
	newRouter(ctx, now.graph, nil, load).improve(ctx, paths)
	for i, id := range largest {
		o := Object{
			OID:       now.graph.OID(id).String(),
			Class:     now.graph.ClassName(now.graph.Class(id)),
			Bytes:     now.objects[id].bytes(),
			BlobBytes: now.blobs[id],
			Garbage:   full.removes(id),
		}
		var path Path
		if err := path.describe(ctx, now.graph, paths[i], load); err != nil {
			return err
		}
		o.Path = path.Names()
		r.LargestObjects = append(r.LargestObjects, o)
	}
	sc.summarizeClasses()
	days := sc.days.sorted(byName)
	r.Days, r.Users, r.Paths = days[max(0, len(days)-maxDays):], sc.users.largest(), sc.paths.largest()
	r.LargestTransactions = append([]Transaction{}, sc.largest.values...)
	if sc.packed != 0 {
		r.PackedThrough = sc.packed.String()
	}
	if sc.opts.Since != 0 {
		r.Since = sc.opts.Since.String()
	}
	return ctx.Err()
}

// checkReferences reports the defects that walk has found, or searches again with the other databases.
func (sc *scan) checkReferences(ctx context.Context, walk *objgraph.Walk, load objgraph.Loader) {
	r, graph := &sc.report, sc.now.graph
	if sc.opts.Others == nil {
		r.References, r.IgnoresOtherDatabases = ReferencesOf(walk.References), graph.RefersOut()
		return
	}
	found, err := graph.Links().SearchAcross(ctx, load, sc.opts.Others, sc.read)
	r.References = ReferencesOf(found)
	if err != nil {
		r.References.Error = err.Error()
	}
}

// countCurrent moves the current revisions from the old ones to live data or garbage, and returns the
// largest. If the garbage cannot be determined, everything counts as live.
func (sc *scan) countCurrent(p *packModel) []objgraph.ID {
	var largest ranking[objgraph.ID]
	for i, o := range p.objects {
		id := objgraph.ID(i)
		if !p.graph.Exists(id) {
			continue
		}
		c, size, blobSize := &sc.classes[p.graph.Class(id)], o.bytes(), p.blobs[id]
		c.Add(Class{OldRevisions: -1, OldBytes: -size, OldBlobBytes: -blobSize})
		if p.removes(id) {
			c.Add(Class{GarbageObjects: 1, GarbageBytes: size, GarbageBlobBytes: blobSize})
		} else {
			c.Add(Class{Objects: 1, LiveBytes: size, LiveBlobBytes: blobSize})
		}
		if largest.admits(size + blobSize) {
			largest.add(size+blobSize, id)
		}
	}
	return largest.values
}

func (sc *scan) summarizeClasses() {
	r := &sc.report
	r.Classes, r.BlobsMeasured = []Class{}, !sc.opts.NoBlobs
	slices.SortFunc(sc.classes, func(a, b Class) int {
		return cmp.Or(cmp.Compare(b.TotalBytes(), a.TotalBytes()), cmp.Compare(a.Class, b.Class))
	})
	other := Class{Class: storage.PackClassOther}
	for _, c := range sc.classes {
		r.Total.Add(c)
		if c.Class == blobClass && sc.blobs == 0 { // a file without its blob directory
			r.BlobsMeasured = false
		}
		switch {
		case c.TotalBytes() == 0: // an unused placeholder
		case c.Class == other.Class || len(r.Classes) == storage.MaxPackClasses:
			other.Add(c)
		default:
			r.Classes = append(r.Classes, c)
		}
	}
	if other.TotalBytes() > 0 {
		r.Classes = append(r.Classes, other)
	}
}
