package mounts

import "testing"

func TestUnmountedDiskDiffersFromOtherChangesOfMounts(t *testing.T) {
	const dir = "/mnt/b/zodb"
	disk := Origin{dir, "/mnt/b", "/zodb"}
	for name, c := range map[string]struct {
		former, now Origin
		want        bool
	}{
		"the same or a new disk":                {disk, disk, false},
		"not mounted":                           {disk, Origin{dir, "", dir}, true},
		"not mounted, on another disk":          {disk, Origin{dir, "/mnt", "/b/zodb"}, true},
		"not mounted behind a volume":           {disk, Origin{dir, "/mnt/b", "/srv/disk2/zodb"}, true},
		"a bind mount is missing":               {Origin{dir, "/mnt/b", "/srv/zodb"}, Origin{dir, "", dir}, true},
		"another volume":                        {Origin{dir, "/mnt/b", "/volumes/1/zodb"}, Origin{dir, "/mnt/b", "/volumes/2/zodb"}, false},
		"a disk of its own":                     {disk, Origin{dir, dir, "/"}, false},
		"outside the namespace of its service":  {Origin{dir, dir, "/zodb"}, disk, false},
		"the site has moved to other locations": {disk, Origin{"/srv/zodb", "", "/srv/zodb"}, false},
	} {
		if got := c.now.Unmounted(c.former); got != c.want {
			t.Errorf("%s: unmounted is %v", name, got)
		}
	}
	if got, want := OriginOf("/proc/no/such"), (Origin{"/proc/no/such", "/proc", "/no/such"}); got != want {
		t.Errorf("the origin is %+v, want %+v", got, want)
	}
}
