package config_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/config"
)

// openFails returns what opening says.
func openFails(t *testing.T, c *config.Config) string {
	t.Helper()
	o, err := c.Open(t.Context(), nil)
	if err == nil {
		o.Close()
		t.Fatal("it opens")
	}
	return err.Error()
}

func TestAnotherServersFileIsNamedWithItsProcess(t *testing.T) {
	t.Parallel()
	text := "<zeo>\naddress 1\n</zeo>\n<filestorage 1>\npath " + t.TempDir() + "/Data.fs\n</filestorage>\n"
	open(t, load(t, text, nil))
	want := fmt.Sprintf("to identify it, run: ps -fp %d", os.Getpid())
	if says := openFails(t, load(t, text, nil)); !strings.Contains(says, want) {
		t.Errorf("%s, want %q", says, want)
	}
}

func TestAnUnknownStorageOfAServerSaysWhatToWrite(t *testing.T) {
	t.Parallel()
	server := serve(t, load(t, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<mappingstorage main/>\n", nil))[0]
	text := "<zeo>\naddress 1\n</zeo>\n<zeoclient 1>\nserver " + server.Addr().String() + "\n</zeoclient>\n"
	want := `the key storage is "1", but must name a storage section on that server`
	if says := openFails(t, load(t, text, nil)); !strings.Contains(says, want) {
		t.Errorf("%s, want %q", says, want)
	}
}

func TestAMissingDirectoryIsNamed(t *testing.T) {
	t.Parallel()
	dir := t.TempDir() + "/disk"
	text := "<zeo>\naddress 1\n</zeo>\n<raidstorage 1>\nopen-timeout 1s\nstate-dir " + t.TempDir() + "\n<filestorage a>\npath " + dir + "/Data.fs\n</filestorage>\n</raidstorage>\n"
	want := "directory " + dir + " does not exist; mount its disk or, if the disk is new, run: mkdir -p " + dir
	if says := openFails(t, load(t, text, nil)); !strings.Contains(says, want) {
		t.Errorf("%s, want %q", says, want)
	}
}
