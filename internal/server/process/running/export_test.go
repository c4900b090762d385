package running

import "github.com/zeoraid/raidstorage/internal/server/config"

// EndsWithinDiskTimeout runs do with the timeout that startup uses for directories, and reports whether it
// returned.
func EndsWithinDiskTimeout(do func()) (ended bool) {
	_, ended = config.WithDiskTimeout(func() struct{} { do(); return struct{}{} })
	return ended
}

// TempDirs returns the directories for spooling large transactions and blobs, by storage name.
func TempDirs(c *config.Config) map[string][]string {
	all := make(map[string][]string)
	for _, v := range c.Here() {
		if dirs := tempDirs(v); dirs != nil {
			all[v.Name] = dirs
		}
	}
	return all
}
