package blobstore

import (
	"fmt"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// This file decides what a client gets of a blob that fails its sums, and has no intact copy (rule Q2).

// sectorSize divides the length of a file that a crash, a full disk or an interrupted local copy has cut.
const sectorSize = 512

// wasChangedOnPurpose reports whether a person or another program has given the file its contents, which clients
// therefore get.
func (r *rebuild) wasChangedOnPurpose() bool {
	switch {
	case r.readError, r.isCopied():
		return false
	case r.f.want.is(unconfirmed) && !r.lostEarlier && !r.dissent: // as after a conversion (rule Q10)
		return true
	}
	return r.twin && !r.f.hasRightSize() && !r.isCut()
}

// isCut reports whether the file is the beginning of the recorded contents. The sums can show that only for whole chunks,
// so the length decides for a file that has less than one.
func (r *rebuild) isCut() bool {
	size := r.f.info.Size()
	if size >= r.f.want.size {
		return false
	}
	if size < chunkSize {
		return size%sectorSize == 0
	}
	for i := range int(size / chunkSize) {
		if r.bad[i] {
			return false
		}
	}
	return true
}

// refusal returns the error for a client.
func (r *rebuild) refusal() error {
	s, f := r.s, r.f
	const accept = `"zeoraid verify -blobs -accept-damage"`
	remedy := "run " + accept
	if !s.hasPeers() {
		remedy = "close the storage and delete " + s.opts.DataFile + blobdir.SumsSuffix
	}
	if s.opts.ReadOnly {
		remedy = "run " + accept + " if the file belongs to a mirror, and otherwise " + remedy
	}
	err := fmt.Errorf("the blob of object %v at %v does not match its checksum; "+
		"replace %s with an intact copy or, to accept it as it is, %s", f.name.OID, f.name.TID, f.Name(), remedy)
	return &heal.ConfinedError{Err: err, Unreadable: true, Lost: s.hasPeers()}
}
