package config

import "testing"

// The Debian package's service cannot write to its configuration directory. Other servers may already
// have a membership record there.
func TestOnlyEmbeddedHostsKeepTheirStateOutOfEtc(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		cluster *Cluster
		want    string
	}{
		{&Cluster{SecretFile: "secret"}, "/var/lib/zeoraid/unused-state"},
		{&Cluster{SecretFile: "secret", Etcd: Etcd{URLs: []string{"http://127.0.0.1:1"}}}, "/etc/zeoraid/unused-state"},
		{nil, "/etc/zeoraid/unused-state"},
	} {
		b := &builder{config: &Config{Cluster: c.cluster}}
		if got := b.defaultStateDir(nil, "/etc/zeoraid/zeoraid.conf", "unused"); got != c.want {
			t.Errorf("the state of %+v is in %s, want %s", c.cluster, got, c.want)
		}
	}
}
