package diagnosis

import "testing"

func TestJoinKeepsTheObstacle(t *testing.T) {
	t.Parallel()
	got := Join(Report{Text: "a name has changed"}, NoFailover("etcd is full", "; compact it"))
	if got.Obstacle != "etcd is full" || got.Brief != "a name has changed; etcd is full; compact it" {
		t.Errorf("got %+v", got)
	}
}
