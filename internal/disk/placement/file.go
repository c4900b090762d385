package placement

import (
	"crypto/rand"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
)

// The suffixes of the files that a restore leaves beside its destination.
const (
	// PartialSuffix marks the destination while it is incomplete.
	PartialSuffix = ".partial"
	// AutomaticSuffix marks an incomplete destination that a server, not an operator, is restoring.
	AutomaticSuffix = PartialSuffix + ".auto"
	// MarkerSuffix marks a destination that was restored to an earlier time.
	MarkerSuffix = ".restored"
)

// Marker returns the contents of the marker for a restored file of the given size. The marker lapses
// when the size changes, because the file has then been served or replaced.
func Marker(size int64) string { return fmt.Sprintf("%d %s\n", size, rand.Text()) }

// Check returns the state of the file backend at path, together with a [*HeldError] if r does not allow
// opening it. blobDir may be empty.
func Check(r Request, path, blobDir string) (State, error) {
	file, err := os.Stat(path)
	if err != nil {
		file = nil // opening it reports any other error than its absence
	}
	dirs := []string{filepath.Dir(mounts.Resolve(path))}
	if blobDir != "" {
		dirs = append(dirs, blobDir)
	}
	found := State{Restore: restoreBeside(path, file)}
	if _, err := os.Stat(path + AutomaticSuffix); err == nil && r.Exported && found.Restore.Partial != "" {
		found.Restore = Restore{} // the next leader may restore into its own backend instead
	}
	for _, dir := range dirs {
		found.Origins = append(found.Origins, mounts.OriginOf(dir))
	}
	if r.Override {
		return found, nil
	}
	noFile, noBlobs := file == nil || file.Size() <= limits.EmptyFileBytes, false
	if blobDir != "" {
		noBlobs, _ = blobdir.IsNew(blobDir) // as above
	}
	if held := found.Hold(r.Accepted); held != nil && (r.Resync || noFile || noBlobs && found.unmounted(r.Accepted) != "") {
		return found, held
	}
	if hasData := !noFile && !noBlobs; hasData || len(r.Accepted.Origins) > 0 {
		return found, nil
	}
	// The record may be new, or lost with the same disk.
	if point := mounts.Missing(mounts.Configured(), dirs); point != "" {
		return found, &HeldError{Reason: fmt.Sprintf("nothing is mounted at %s, which /etc/fstab lists; mount it, or remove it from that file", point)}
	}
	return found, nil
}

// restoreBeside returns the restore that has left its traces beside path. file is nil if there is no
// file. It removes a marker that has lapsed.
func restoreBeside(path string, file fs.FileInfo) Restore {
	marker, markerErr := os.ReadFile(path + MarkerSuffix)
	if size, id, _ := strings.Cut(strings.TrimSpace(string(marker)), " "); file != nil && size == fmt.Sprint(file.Size()) {
		return Restore{ID: id}
	}
	// After a crash at its very end, a restore leaves both names of the complete file.
	if partial, err := os.Stat(path + PartialSuffix); err == nil && (file == nil || !os.SameFile(partial, file)) {
		return Restore{ID: fmt.Sprint(partial.Size(), "@", partial.ModTime().UnixNano()), Partial: path + PartialSuffix}
	}
	if markerErr == nil && file != nil {
		_ = os.Remove(path + MarkerSuffix) // it has no effect if it stays
	}
	return Restore{}
}
