package histories_test

// This file simulates version 0.7.0, whose formats it therefore spells out.

import (
	"encoding/binary"
	"hash/crc32"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

func (r *protRun) table(name string) string { return r.file(name) + ".blobsums" }
func (r *protRun) releasedTable(name string) string {
	return filepath.Join(r.blobDir(name), ".raidstorage-sums")
}

// upgrade starts the mirror on files that only 0.7.0 has written.
func (r *protRun) upgrade() {
	r.stop()
	r.asReleased(r.names...)
	r.start()
	r.wantSumsKept()
	if r.oneIn(2) {
		r.kill()
		r.start()
		r.wantSumsKept()
	}
}

// downgrade lets 0.7.0 commit, and perhaps pack, beside a table that it does not know.
func (r *protRun) downgrade() {
	r.stop()
	var all []raidstorage.Storage
	var tables []string
	for _, name := range r.names {
		tables = append(tables, r.table(name))
	}
	restore := r.snapshot(tables...)
	for _, name := range r.names {
		s := r.openAlone(name, filestorage.Sync)
		defer s.Close()
		all = append(all, s)
	}
	if r.oneIn(3) {
		r.release(r.dir)
		r.packIn(all...)
	}
	r.commit(1+r.rng.IntN(8), all...)
	for _, s := range all {
		r.must("close", s.Close())
	}
	restore()
	for _, name := range r.names {
		r.writeReleasedSums(name)
	}
	r.start()
}

// asReleased gives stopped backends the files that 0.7.0 has.
func (r *protRun) asReleased(names ...string) {
	r.note("%v have the files of 0.7.0", names)
	for _, name := range names {
		r.remove(r.table(name))
		r.writeReleasedSums(name)
	}
}

func (r *protRun) writeReleasedSums(name string) {
	r.replace(r.releasedTable(name), protReleasedTable(r.blobs()))
	for _, path := range r.glob(r.logSums(name)) {
		const header, partial, block, crc = 29, 12, 4096, 4
		sums := r.read(path)
		end, partials := int(binary.BigEndian.Uint64(sums[8:])), int(binary.BigEndian.Uint32(sums[24:]))
		r.replace(path, sums[:header+partials*partial+end/block*crc+crc])
	}
}

// protReleasedTable returns a table with one level, which suffices for dozens of blobs of up to 7 MiB.
func protReleasedTable(blobs []protBlob) []byte {
	const slotLen, bucketLen, buckets, chunk = 64, 1024, 16, 1 << 20
	be, castagnoli := binary.BigEndian, crc32.MakeTable(crc32.Castagnoli)
	var filled [buckets]int
	table := make([]byte, buckets*bucketLen)
	for _, b := range blobs {
		var h uint64
		for _, v := range []uint64{uint64(b.oid), uint64(b.tid), 0} {
			h += 0x9e3779b97f4a7c15
			h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
			h = (h ^ h>>27) * 0x94d049bb133111eb
			h = (h ^ h>>31) + v
		}
		var sums []byte
		for part := range slices.Chunk([]byte(b.data), chunk) {
			sums = be.AppendUint32(sums, crc32.Checksum(part, castagnoli))
		}
		slot := table[h%buckets*bucketLen:][:bucketLen][filled[h%buckets]:][:slotLen]
		filled[h%buckets] += slotLen
		be.PutUint64(slot, uint64(b.oid))
		be.PutUint64(slot[8:], uint64(b.tid))
		be.PutUint64(slot[20:], uint64(len(b.data)))
		be.PutUint32(slot[28:], crc32.Checksum(sums, castagnoli))
		copy(slot[32:], sums)
		be.PutUint32(slot[60:], crc32.Checksum(slot[:60], castagnoli))
	}
	return table
}
