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
		// Changes while the server runs.
		"admin.Control":    "mirrors that are closed, opened or removed, and who may call",
		"zeoserver.Add":    "one more storage is served",
		"zeoserver.Remove": "a suspended storage becomes unknown",

		// Backups and copies.
		"archive.CheckEmpty":   "whether the archive of an empty mirror holds a database",
		"archive.CopyReplaced": "a copy to an archive takes over replaced blobs",
		"archive.Judge":        "a server refuses commits if its backup shows that it is outdated",
		"archive.StakeClaim":   "a restore asks the previous owner of an archive only once",

		// Layers above a storage.
		"storage.Attached":    "the state of package kv in a transaction",
		"storage.CheckMarked": "the test of Follow for damaged transactions, for other readers of the log",

		// Reading for zeoraid show and for restores.
		"filestorage.OpenBlobFiles": "the blobs of a backend whose log is lost",
		"zodb.AppendJSON":           "JSON with a limit on its length",
		"zodb.Decode":               "decoding with a limit on its memory",
		"zodb.Entries":              "the items of a container, for the path of an object",
		"zodb.NewComparer":          "the differences between revisions",
		"zodb.Step":                 "one step of a path",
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
