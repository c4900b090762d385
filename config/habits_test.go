package config_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/config"
)

func loadFileStorage(t *testing.T, keys string) error {
	t.Helper()
	text := "<zeo>\naddress 127.0.0.1:1\n</zeo>\n<filestorage>\n" + keys + "\n</filestorage>\n"
	_, err := config.Load(write(t, map[string]string{"zeo.conf": text}), env(nil))
	return err
}

// Relative paths need the working directory, so this test is not parallel.
func TestMistypedPathsDoNotStartAnEmptyDatabase(t *testing.T) {
	for path, advice := range map[string]string{
		"= Data.fs": `without "="`, "= /no/such/Data.fs": `without "="`, ": var/Data.fs": `without "="`,
		"var/New.fs\t# live": "comment", "var/New.fs ; live": "comment", "var/New.fs // live": "comment", "var/New.fs#live": "comment",
		"“Data.fs”": "quotation", "‘var/Data.fs’": "quotation", "`Data.fs`": "quotation", `var/"Data.fs"`: "quotation",
		"{{ data_fs }}": "template", "var/<%= name %>.fs": "template", "%(here)s/Data.fs": "template", "%DATA%": "template",
		"var/@NAME@.fs": "template", "$${buildout:directory}": "template", "$$HOME/Data.fs": "template",
		`var\Data.fs`: "backslash", "C:/Plone/Data.fs": "Unix path", "file:Data.fs": "URL", "~no-such-user/db": "home directory",
		"var/New.fs;": "comment", "var/New.fs,": "punctuation", "var/*.fs": "wildcards",
		"var/Data.fs\u200b": "U+200B", "var/Da\u00adta.fs": "U+00AD",
		"var/data.fs": "case-sensitive", "var/Data.fs (live)": "remove what follows",
	} {
		t.Run("", func(t *testing.T) {
			t.Chdir(filepath.Dir(write(t, map[string]string{"var/Data.fs": ""})))
			for _, keys := range []string{"path " + path, "path Other.fs\nblob-dir " + path} {
				if err := loadFileStorage(t, keys); err == nil || !strings.Contains(err.Error(), advice) {
					t.Errorf("%q: %v", keys, err)
				}
			}
			name := strings.ReplaceAll(path, "$$", "$")
			if _, err := config.Default(name, "", "", ""); err == nil || !strings.Contains(err.Error(), advice) {
				t.Errorf("-data %q: %v", name, err)
			}
			// A database that exists under such a name keeps opening.
			if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(name, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := loadFileStorage(t, "path "+path); err != nil {
				t.Errorf("%q exists: %v", path, err)
			}
		})
	}
}

func TestUnusualPathsAreAccepted(t *testing.T) {
	t.Parallel()
	dir := filepath.Dir(write(t, map[string]string{"{{ site }} #1/Data.fs": ""}))
	for _, name := range []string{"{{ site }} #1/New.fs", "{{ site }} #1/Data.fs.2", "my site (2).fs", "o'brien.fs", "données-日本.fs", "a=b.fs", "2026-03-31T14:30.fs", "C#.fs"} {
		if err := loadFileStorage(t, "path "+filepath.Join(dir, name)); err != nil {
			t.Errorf("%q: %v", name, err)
		}
	}
}

func TestDurationsTakeUnits(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"300": 5 * time.Minute, "5m": 5 * time.Minute, "5 min": 5 * time.Minute, "2 Hours": 2 * time.Hour,
		"1h30m": 90 * time.Minute, "1.5h": 90 * time.Minute, "1500ms": 1500 * time.Millisecond, "1d": 24 * time.Hour,
	} {
		cfg := load(t, fmt.Sprintf("<zeo>\naddress 127.0.0.1:1\ntransaction-timeout %s\ninvalidation-age %[1]s\n</zeo>\n"+
			"<raidstorage>\nvote-timeout %[1]s\n<zeoclient a>\nserver 127.0.0.1:2\nwait-timeout %[1]s\n</zeoclient>\n</raidstorage>\n", text), nil)
		mirror := cfg.Storages[0].Kind.(*config.Mirror)
		got := [...]time.Duration{cfg.Server.TransactionTimeout, cfg.Server.InvalidationAge, mirror.Timeouts.Vote, mirror.Members[0].Kind.(*config.ZEOClient).WaitTimeout}
		if got != [...]time.Duration{want, want, want, want} {
			t.Errorf("%q: %v", text, got)
		}
	}
}

func TestCarriageReturnsEndLines(t *testing.T) {
	t.Parallel()
	const text = "# the site\r<zeo>\raddress 127.0.0.1:1\r</zeo>\r<mappingstorage/>\r"
	load(t, text, nil)
	load(t, text+"\n", nil) // an editor has added a final newline
	for text, want := range map[string]string{
		text + "colour red\r":                         `zeo.conf:6: unknown key "colour"`,
		"<zeo>\raddress 1\r</zeo>\n<mappingstorage/>": "carriage return",
	} {
		if _, err := config.Load(write(t, map[string]string{"zeo.conf": text}), env(nil)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
