package location

import (
	"net"
	"os"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"Data.fs", "copy:10"} {
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	socket, err := net.Listen("unix", "zeo.sock")
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	for kind, forms := range map[Kind]map[string]string{
		File: {"Data.fs": "Data.fs", "new.fs": "new.fs", "copy:10": "copy:10", "./8100": "./8100"},
		Server: {"8100": "127.0.0.1:8100", "db:8100": "db:8100", "[::1]:8100": "[::1]:8100", "zeo.sock": "./zeo.sock",
			"zeo://db:8100/?storage=1@10:42": "db:8100 (storage 1@10:42)", "zeo:///run/zeo.sock": "/run/zeo.sock"},
		Archive: {".": ".", "new/": "new/", "s3://key:se/cret@bucket/site?region=x": "s3://bucket/site"},
	} {
		for text, want := range forms {
			if l, err := Parse(text, Options{}); err != nil || l.Kind != kind || l.String() != want {
				t.Errorf("%q: got %v of kind %d, %v; want %s of kind %d", text, l, l.Kind, err, want, kind)
			}
		}
	}
	for _, text := range []string{"", os.DevNull, "ftp://u:secret@db/x", "zeo://db", "zeo://", "zeo://u:secret@db:1", "zeo://db:1/2", "zeo://db:1?storge=2"} {
		if l, err := Parse(text, Options{}); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: got %v, %v; want an error without the password", text, l, err)
		}
	}
}
