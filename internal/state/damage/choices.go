package damage

// Where no rule shows which copy of a blob is right, an operator chooses. These hints give a command for each copy. A mirror
// does not know where its backends keep their blobs, so the paths are relative to the blob directory.

import (
	"fmt"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	repairBlobs = "zeoraid verify -blobs -repair"
	acceptBlobs = "zeoraid verify -blobs -accept-damage"
	// acceptsAll precedes a hint with acceptBlobs, because the warning names only one blob.
	acceptsAll = "-accept-damage applies to every blob that a verification reports, so check all of those first; "
)

// blobName is a blob's file within a blob directory.
type blobName struct {
	oid  storage.OID
	tid  storage.TID
	file string
}

// nameOf assumes the usual layout, unless path, which may be empty, shows the other.
func nameOf(oid storage.OID, tid storage.TID, path string) blobName {
	file := blobdir.File(blobdir.Bushy, oid, tid)
	if lawn := blobdir.File(blobdir.Lawn, oid, tid); !strings.HasSuffix(path, file) && strings.HasSuffix(path, lawn) {
		file = lawn
	}
	return blobName{oid, tid, file}
}

// setAside returns a command that moves the file to where repairs keep theirs. It overwrites nothing if it is repeated.
func (n blobName) setAside() string {
	return fmt.Sprintf("mkdir -p damaged && kept=$(mktemp damaged/%v-%v.XXXXXX) && mv %s $kept", n.oid, n.tid, n.file)
}

// inDirectoryOf returns the advice to run command on some backends, and then verification.
func inDirectoryOf(backends, command, verification string) string {
	return fmt.Sprintf("in the blob directory of %s, as the server's user, run: %s; then run: %s", backends, command, verification)
}

// ArchiveChoice returns the hint for a blob that the backends have alike, and a backup has with other contents.
func ArchiveChoice(oid storage.OID, tid storage.TID) string {
	return acceptsAll + "to keep the backends' copy, run: " + acceptBlobs +
		"; to keep the backup's, " + inDirectoryOf("every backend", nameOf(oid, tid, "").setAside(), repairBlobs)
}

// backendChoice returns the hint for a blob that differs between backends.
func backendChoice(p Place) string {
	name := nameOf(p.OID, p.TID, "")
	return "unless the correct copy is unknown, run: " + repairBlobs + "; to choose a copy yourself, " +
		inDirectoryOf("each backend that has another", name.setAside(), repairBlobs) +
		"; a ZEO backend cannot be repaired in place, so first copy the correct file to " + name.file + " in its blob directory"
}

// sumsChoice returns the hint for a file that fails its sums, and was left as it is.
func sumsChoice(f heal.Fault) string {
	name := nameOf(f.OID, f.TID, f.Path)
	keep, undo := "run: "+acceptBlobs, name.setAside()
	if shape := f.Difference.Shape; shape == blobshape.Extended || shape == "" { // other shapes stay only if all backends have them
		install := cmdline.Other("install", "-m", "400", f.Path, name.file)
		keep = inDirectoryOf("each backend that lacks them", install, acceptBlobs)
	}
	if shape := f.Difference.Shape; shape == blobshape.Extended || shape == blobshape.Padded { // no other copy may exist
		undo += fmt.Sprintf(" && head -c %d $kept > %s", f.Difference.Known, name.file)
	}
	return acceptsAll + "to keep the new contents, " + keep +
		"; to keep the previous ones, " + inDirectoryOf("each backend that has the new", undo, repairBlobs)
}
