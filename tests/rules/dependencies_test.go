package rules

import (
	"os/exec"
	"strings"
	"testing"
)

// TestLibraryDoesNotLinkBackupDependencies checks the indirect imports too, which TestImports does
// not see.
func TestLibraryDoesNotLinkBackupDependencies(t *testing.T) {
	t.Parallel()
	if err := touch(); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", ".", "./storage", "./filestorage", "./memstorage", "./zeoclient", "./zeoserver", "./zodb", "./kv")
	cmd.Dir, cmd.Stderr = root, t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	for _, name := range []string{"github.com/klauspost/", "filippo.io/", "github.com/minio/", modulePath + "/archive"} {
		if strings.Contains(string(out), name) {
			t.Errorf("the mirror, a backend or the server links %s", name)
		}
	}
}
