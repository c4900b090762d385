package config_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

func TestTokenFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	long := strings.Repeat("a", 32)
	for name, c := range map[string]struct{ text, want, fault string }{
		"as openssl and base64 write it": {long + "\n", long, ""},
		"from Windows":                   {"\ufeff" + long + "\r\n", long, ""},
		"empty":                          {"\n", "", "must have 16 to 1024 characters, but has 0"},
		"short":                          {"secret", "", "must have 16 to 1024 characters, but has 6"},
		"two words":                      {long + " " + long, "", "a single word"},
		"another file":                   {strings.Repeat("a", 5000), "", "must have 16 to 1024 characters"},
		"no text":                        {long + "\x00", "", "a single word"},
	} {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := config.ReadToken(path)
		if got != c.want || (err != nil) != (c.fault != "") || err != nil && !strings.Contains(err.Error(), c.fault) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
	if _, err := config.ReadToken(filepath.Join(dir, "none")); err == nil || !strings.Contains(err.Error(), "to create a token, run: ") {
		t.Errorf("without a file: %v", err)
	}
}

// A world-readable token file causes a warning.
func TestWorldReadableTokenFileCausesAWarning(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, token := filepath.Join(dir, "zeo.conf"), filepath.Join(dir, "token")
	text := "<zeo>\n  address 8100\n</zeo>\n<mappingstorage 1>\n</mappingstorage>\n<admin>\n  address 8180\n  token-file " + token + "\n</admin>\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	for mode, want := range map[os.FileMode]int{0o600: 0, 0o640: 0, 0o644: 1} {
		if err := os.WriteFile(token, []byte("x"), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(token, mode); err != nil {
			t.Fatal(err)
		}
		c, err := config.Load(file, config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		if c.Admin.TokenFile != token || len(c.Warnings) != want {
			t.Errorf("%v: %q, warnings %v", mode, c.Admin.TokenFile, c.Warnings)
		}
	}
}
