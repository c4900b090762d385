package rules

import (
	"go/ast"
	"go/types"
	"testing"
)

// privateMethods returns the permitted methods of the types privateAPI, each with its reason. Such a method offers this
// module what must not become public API. Code that does not need the unexported parts of its package belongs in an
// internal package instead.
func privateMethods() map[string]string {
	return map[string]string{
		// Variants of released functions, which have no parameter for what the server passes.
		"filestorage.OpenSource": "other copies, for the damaged blocks of a read-only file",
		"raidstorage.Open":       "the choice of a restore, and the current temporary directories",
		"zeoclient.Open":         "the role of the client",
		"zeoserver.New":          "the current temporary directories",

		// A server refuses commits if its backup shows that it is outdated.
		"archive.Judge": "passes the verdicts of an archiver to the server",

		// A restore asks the previous owner of an archive only once.
		"archive.StakeClaim": "asks, and leaves the question open",

		// The progress of zeoraid backup verify.
		"archive.Verify": "reports each step while it runs",

		// A copy to an archive takes over replaced blobs.
		"archive.CopyChanged":       "compares the archived blobs with a server or a file",
		"archive.CopyAccepted":      "stores the contents that were accepted in the source",
		"archive.HasCopiedAccepted": "whether a followed source without new commits has any",

		// Package backup refuses a mirror that has lost its database.
		"archive.CheckEmpty": "whether the archive of an empty mirror holds one",

		// A reload adds or removes databases.
		"zeoserver.Add":    "one more storage is served",
		"zeoserver.Remove": "a suspended storage becomes unknown",

		// The server process changes its admin API while that is served.
		"admin.Control": "the operations of package adminctl",

		// The ZEO server and the commands read logs as Follow does.
		"storage.CheckMarked": "whether a record of a damaged transaction is intact",

		// A layer above Tx that caches objects and defers its writes.
		"storage.Attached": "its state in a transaction, and whether it may use that",
		"storage.Peek":     "a load without a copy",

		// Reading for zeoraid show and for restores.
		"filestorage.OpenBlobFiles":    "the blobs of a backend whose log is lost",
		"zeoclient.ReloadLargeRecords": "bounds the memory of an iteration",
		"zodb.AppendJSON":              "JSON with a limit on its length",
		"zodb.Decode":                  "decoding with a limit on its memory",
		"zodb.Entries":                 "the items of a container, for the path of an object",
		"zodb.FirstBucket":             "the start of a BTree",
		"zodb.NewComparer":             "the differences between revisions",
		"zodb.Step":                    "one step of a path",
	}
}

func TestPrivateAPIHasOnlyPermittedMethods(t *testing.T) {
	t.Parallel()
	permitted, seen := privateMethods(), make(map[string]bool)
	for _, s := range sources(t) {
		s.functions(func(f *ast.FuncDecl) {
			if f.Recv == nil || types.ExprString(f.Recv.List[0].Type) != "privateAPI" {
				return
			}
			name := s.file.Name.Name + "." + f.Name.Name
			if seen[name] = true; permitted[name] == "" {
				t.Errorf("%s: the private method %s is not on the list; move its work to an internal package instead", s.at(f), name)
			}
		})
	}
	for name := range permitted {
		if !seen[name] {
			t.Errorf("the private method %s is on the list and does not exist", name)
		}
	}
}
