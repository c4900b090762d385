package admin_test

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/cluster"
)

func TestStandbyReportsTheServingLeaderWhileEtcdHasNoQuorum(t *testing.T) {
	t.Parallel()
	leads, noLeader := string(cluster.Leads), string(cluster.NoLeader)
	for name, test := range map[string]struct {
		leader   *admin.Cluster // nil if it is unreachable
		wantHost string
	}{
		"leader serves":           {&admin.Cluster{Host: "one", Role: leads, Error: "timeout", EtcdWarning: "no quorum"}, "one"},
		"only standby is cut off": {&admin.Cluster{Host: "one", Role: leads, EtcdWarning: "a member is down"}, "two"},
		"leader has stepped down": {&admin.Cluster{Host: "one", Role: noLeader, Error: "timeout", EtcdWarning: "no quorum"}, "two"},
		"leader is dead":          {nil, "two"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			standby := &member{warning: "no quorum", status: cluster.Status{Role: cluster.NoLeader, Reason: "leader unknown", Err: "timeout"}}
			standby.status.Leader.Name = "one"
			server, err := admin.New(admin.Config{Cluster: standby, Host: "two", Hosts: []string{"one", "two"},
				FetchStatus: func(context.Context, string) ([]byte, error) {
					if test.leader == nil {
						return nil, errors.New("connection refused")
					}
					return json.Marshal(admin.Status{Time: time.Now(), Mirrors: []admin.Mirror{}, Cluster: test.leader})
				}})
			if err != nil {
				t.Fatal(err)
			}
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			var serving sync.WaitGroup
			serving.Go(func() { server.Serve(l) })
			defer serving.Wait()
			defer server.Shutdown(context.Background())

			client := admin.Client{URL: l.Addr().String(), Patience: time.Minute}
			st, err := client.Status(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if st.Cluster.Host != test.wantHost || st.Cluster.EtcdWarning != "no quorum" {
				t.Errorf("status is %+v, want that of host %s with the warning", st.Cluster, test.wantHost)
			}
		})
	}
}
