package config_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// loadKey loads a configuration with one more line, in the section that knows its key.
func loadKey(t *testing.T, line string) (err error) {
	t.Helper()
	for i := range 4 {
		lines := []any{"", "", "", ""}
		lines[i] = line
		text := fmt.Sprintf("<zeo>\naddress 127.0.0.1:1\n%s\n</zeo>\n<raidstorage>\n%s\n<zeoclient a>\nserver 127.0.0.1:2\n%s\n</zeoclient>\n"+
			"<zeoclient b>\nserver 127.0.0.1:3\n</zeoclient>\n<backup c>\nurl /backup\n%s\n</backup>\n</raidstorage>\n", lines...)
		if _, err = config.Load(configtest.Write(t, map[string]string{"zeo.conf": text}), configtest.Env(nil)); err == nil ||
			!strings.Contains(err.Error(), "unknown key") {
			return err
		}
	}
	text := "<zeo>\naddress 127.0.0.1:1\n</zeo>\n<cluster>\netcd http://127.0.0.1:2\n" + line + "\n<host a>\naddress 127.0.0.1:3\n</host>\n</cluster>\n" +
		"<raidstorage>\n<filestorage a>\nhost a\npath /a/Data.fs\n</filestorage>\n</raidstorage>\n"
	_, err = config.Load(configtest.Write(t, map[string]string{"zeo.conf": text}), configtest.Env(nil))
	return err
}

func TestDefaultsInTheManualAreAccepted(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../docs/reference/configuration.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile("(?m)^\\| [^|]*`([a-z-]+)` \\| [^|]*?(\\d+ ?(?:[KMG]i?B|[smhd]))\\b").FindAllStringSubmatch(string(page), -1)
	if len(rows) < 15 {
		t.Fatalf("only %d defaults were found", len(rows))
	}
	for _, row := range rows {
		if err := loadKey(t, row[1]+" "+row[2]); err != nil {
			t.Errorf("%s %s: %v", row[1], row[2], err)
		}
	}
}

func TestMonthsAreNotReadAsMinutes(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"retention", "pack-retention", "scrub-interval"} {
		for _, value := range []string{"120M", "120 M", "1_20M"} {
			if err := loadKey(t, key+" "+value); err == nil || !strings.Contains(err.Error(), "write 120m or 120min for minutes, or 3600d") {
				t.Errorf("%s %s: %v", key, value, err)
			}
		}
	}
	for _, line := range []string{"retention 120m", "retention 30D", "retention 2 weeks", "transaction-timeout 5M", "vote-timeout 5M", "spare-after 10M", "interval 1M",
		"scrub-rate 1.5 MiB/s"} {
		if err := loadKey(t, line); err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}
}
