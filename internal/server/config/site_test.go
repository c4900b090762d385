package config_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/storage"
)

// beforeSites has six lines.
const beforeSites = "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<mappingstorage/>\n<mappingstorage 2/>\n<mappingstorage Shop/>\n"

func TestMistakeInASiteIsReportedWithItsLineAndCause(t *testing.T) {
	t.Parallel()
	const twoNames = " is not two names; give the database's name in zope.conf, and then its storage"
	for text, want := range map[string]string{ // "|" ends a line
		"<site>|database main 1":                                    "7: <site> needs a name, as in <site intranet>",
		"<site a>":                                                  "7: <site a> needs the key database",
		"<site a>|database":                                         `8: database: ""` + twoNames,
		"<site a>|database main":                                    `8: database: "main"` + twoNames,
		"<site a>|database main 1 # root":                           `8: database: "main 1 # root"` + twoNames,
		"<site a>|database main CHOOSE FROM 1, 2":                   `8: database: "main CHOOSE FROM 1, 2"` + twoNames,
		"<site a>|database 1 main":                                  `8: database: there is no storage "main"; the second word must be one of: 1, 2, shop`,
		"<site a>|database main 1|databse files 2":                  `9: unknown key "databse" in <site a>; did you mean database?`,
		"<site a>|database main 1|database main 2":                  `9: database: the site has two databases named "main", the first in line 8`,
		"<site a>|database main 1|database files 1":                 `9: database: storage "1" is already declared in line 8`,
		"<site a>|database main 1|</site>|<site A>|database main 2": `10: two sites are named "a", the first in line 7`,
		"<site a>|database main 1|</site>|<site b>|database main 1": `11: database: storage "1" is already declared in line 8; if several sites really share it, declare none of them`,
	} {
		_, err := config.Load(configtest.Write(t,
			map[string]string{"zeo.conf": beforeSites + strings.ReplaceAll(text, "|", "\n") + "\n</site>\n"}), configtest.Env(nil))
		if all, ok := errors.AsType[*config.Error](err); !ok || strings.Join(configtest.Messages(all.Faults), "\n") != "zeo.conf:"+want {
			t.Errorf("%s:\n got %v\nwant %s", text, err, want)
		}
	}
}

func TestSitesMayPrecedeTheirStoragesAndShareTheirNames(t *testing.T) {
	t.Parallel()
	c := configtest.Load(t, "<site Shop>\ndatabase Main Shop\n</site>\n<site 1>\ndatabase 2 1\ndatabase 1\t2\n</site>\n"+beforeSites, nil)
	if d := diff(c.Sites, []config.Site{
		{Name: "shop", Databases: []config.Database{{Name: "Main", Storage: "shop"}}},
		{Name: "1", Databases: []config.Database{{Name: "2", Storage: "1"}, {Name: "1", Storage: "2"}}},
	}); d != "" {
		t.Error(d)
	}
	c.Sites[0].Databases[0].Storage = "missing"
	if _, err := running.Open(t.Context(), c, nil); !errtype.Is[*storage.InvalidError](err) {
		t.Errorf("Open with a site that Load would reject: %v", err)
	}
}
