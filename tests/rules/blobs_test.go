package rules

import (
	"go/ast"
	"slices"
	"strings"
	"testing"
)

// directBlobUsers returns the files that may handle a blob without its sums, each with its reason. A copy opens its
// source with heal.ForCopy, and writes with Txn.Restore or verify.RestoreBlob. Any other way would give valid sums to
// damage (rule V16).
func directBlobUsers() map[string]string {
	return map[string]string{
		// Clients, and storages without sums.
		"kv/blob.go":                            "an application's transaction",
		"internal/mirror/archived/archived.go":  "a client's download from a backup",
		"internal/server/hosts/gateway/disk.go": "a client's read at a standby",
		"memstorage/txn.go":                     "has no sums",
		"storage/tx_blob.go":                    "an application's transaction",
		"storage/tx_blob_reader.go":             "reopens its blob",
		"zeoclient/blob_probe.go":               "ZEO has no sums",
		"zeoclient/blob_shared.go":              "ZEO has no sums",
		"zeoclient/txn.go":                      "ZEO has no sums",
		"zeoserver/blob_download.go":            "a client's download",
		"zeoserver/oplog.go":                    "a client's upload",

		// Relays: the mode comes from the writer, and the damage reaches it.
		"archive/blob_source.go":                       "behind openSource",
		"archive/copy_replaced.go":                     "only compares, and skips a damaged blob",
		"blob_read.go":                                 "falls back on other backends",
		"recovery_copy.go":                             "meters a byte copy",
		"internal/mirror/guard/iterate.go":             "a blob that a wrapped file has lost",
		"recovery_log.go":                              "the blob of an archive's transaction",
		"internal/server/hosts/remote/append.go":       "sends the sums to a host that takes them",
		"internal/server/hosts/remote/bytes_wire.go":   "the same in a byte copy",
		"internal/server/hosts/remote/log.go":          "fetches what the log has not brought",
		"internal/server/hosts/remote/log_host.go":     "sends no damaged blob with the log of a copy",
		"internal/server/hosts/remote/server_calls.go": "a host's side of a repair",
		"internal/server/hosts/remote/sums.go":         "a host's side of a read",
		"internal/server/restoring/staging/fill.go":    "a donor of a restore's blobs",
		"internal/server/restoring/transfer/damage.go": "reports the damage of a copy",
		"internal/server/restoring/transfer/reuse.go":  "shares an equal file",

		// Writers whose source is checked.
		"internal/server/restoring/restore/checked_blobs.go": "prefers a file that passes its sums",

		"internal/replica/logcopy/replace_blobs.go":     "replaces a blob of an earlier generation",
		"internal/server/hosts/remote/append_saved.go":  "shares a saved file that equals an intact blob",
		"internal/server/restoring/subtree/undelete.go": "opens its source for a copy",
		"filestorage/blob_vote.go":                      "an undo, whose link inherits the sums",
		"internal/mirror/verify/archive.go":             "checks the archive's hash",
		"internal/mirror/verify/blob_copy.go":           "the writer of all repairs",

		// These store nothing.
		"blob_choice.go":  "compares",
		"blob_missing.go": "looks for a file",
		"internal/server/restoring/restore/cut_blobs.go":   "compares",
		"internal/server/restoring/staging/blobs.go":       "looks for a file",
		"internal/server/restoring/staging/refill.go":      "estimates the space",
		"internal/server/restoring/staging/space.go":       "estimates the space",
		"internal/server/restoring/transfer/digest.go":     "compares",
		"internal/server/restoring/transfer/digestfile.go": "looks for a file",
		"filestorage/internal/offline/check.go":            "inspects",
		"internal/server/reports/usage/scan.go":            "measures",
		"internal/replica/blobundo/blobundo.go":            "compares",
		"internal/replica/compare/digest.go":               "compares",
		"internal/state/damage/choices.go":                 "names a file in a hint",
		"internal/mirror/guard/stall.go":                   "probes a hung disk",
		"internal/replica/heal/wrapper.go":                 "tests a wrapper with a sample",
		"internal/mirror/verify/read.go":                   "compares",
	}
}

// usesBlobDirectly reports whether c opens a blob as a client, stores one as new, or locates its file.
func usesBlobDirectly(c *ast.CallExpr) bool {
	name := called(c)
	switch _, method, _ := strings.Cut(name, "."); method {
	case "OpenBlob":
		ctx, ok := c.Args[0].(*ast.CallExpr)
		return !ok || called(ctx) != "heal.ForCopy"
	case "StoreBlob", "MoveBlob", "StageBlob", "BlobPath", "Locator":
		return true
	}
	return name == "blobdir.File" || name == "blobdir.Find"
}

func TestBlobsAreCopiedOnlyWithTheirSums(t *testing.T) {
	t.Parallel()
	permitted, seen := directBlobUsers(), make(map[string]bool)
	exempt := []string{"filestorage/internal/blobstore/", "examples/", "internal/testkit/", "storagetest/", "tests/"}
	for _, s := range sources(t) {
		if s.test || slices.ContainsFunc(exempt, func(dir string) bool { return strings.HasPrefix(s.name, dir) }) {
			continue
		}
		for _, decl := range s.file.Decls {
			f, _ := decl.(*ast.FuncDecl)
			for n := range ast.Preorder(decl) {
				c, ok := n.(*ast.CallExpr)
				if !ok || !usesBlobDirectly(c) {
					continue
				}
				if forwards := f != nil && strings.HasSuffix(called(c), "."+f.Name.Name); forwards {
					continue
				}
				if seen[s.name] = true; permitted[s.name] == "" {
					t.Errorf("%s: %s may drop the sums of a damaged blob; see directBlobUsers", s.at(n), called(c))
				}
			}
		}
	}
	for name := range permitted {
		if !seen[name] {
			t.Errorf("%s is on the list and handles no blob directly", name)
		}
	}
}
