package config_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/config"
)

func TestAMemberIsNeitherAnotherOneNorTheServer(t *testing.T) {
	t.Parallel()
	member := func(name, server, more string) string {
		return "<zeoclient " + name + ">\nserver " + server + "\n" + more + "\n</zeoclient>\n"
	}
	mirror := func(members string) string { return "<raidstorage m>\n" + members + "</raidstorage>\n" }
	for text, want := range map[string][]string{
		mirror(member("a", "localhost:8101", "") + member("b", "127.0.0.1:8101", "")): {
			`zeo.conf:9: storage "1" of the server "localhost:8101" is already a backend, in line 5; each backend must use a different server or storage`},
		mirror(member("a", "8101", "")+member("b", "8101", "storage 2")) + member("c", "8101", ""):          nil,
		mirror(member("a", "db1:8100", "") + member("b", "db2:8100", "")):                                   nil,
		mirror(member("a", "8101", "")) + strings.Replace(mirror(member("a", "8101", "")), " m>", " n>", 1): nil,
		mirror(member("a", "db1:8100\nserver db2:8100", "") + member("b", "db2:8100", "")):                  nil,
		mirror(member("a", "localhost:8100", "")): {
			`zeo.conf:5: server: "localhost:8100" is this server's own address in <zeo>; specify the server that has the storage`},
		member("1", "8100", "storage 2"): {
			`zeo.conf:4: server: "127.0.0.1:8100" is this server's own address in <zeo>; specify the server that has the storage`},
	} {
		text = "<zeo>\naddress 8100\n</zeo>\n" + text
		_, err := config.Load(write(t, map[string]string{"zeo.conf": text}), env(nil))
		var got []string
		if all, ok := errors.AsType[*config.Error](err); ok {
			got = messages(all.Faults)
		}
		if d := diff(got, want); d != "" {
			t.Errorf("%s%s", text, d)
		}
	}
}
