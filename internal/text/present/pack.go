package present

import "github.com/zeoraid/raidstorage/internal/text/plaintext"

// OldFilesStay qualifies the result of a pack after which a backend keeps its previous files.
const OldFilesStay = "the previous files take disk space until the next pack"

// PackSaving describes what a pack removes from the data file and from the blobs, and how much of that the previous
// files retain.
func PackSaving(data, blobs, retained int64) string {
	text := plaintext.Size(data + blobs)
	if blobs > 0 {
		text += ", including " + plaintext.Size(blobs) + " of blobs"
	}
	return text + Retained(retained)
}

// Retained returns the clause about the space that the files from before a pack retain, or "" if there is none.
func Retained(bytes int64) string {
	if bytes <= 0 {
		return ""
	}
	return "; the disk gets " + plaintext.Size(bytes) + " back only when the previous files are deleted, at the latest by the next pack"
}
