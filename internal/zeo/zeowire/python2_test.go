package zeowire_test

import (
	"encoding/hex"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// The messages are the output of ZEO 5.1.2 and 5.2.3 on Python 2.7 (ZEO.asyncio.marshal.encoder).
func TestMessagesOfPython2(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		bodies  [2]string
		id      zeowire.ID
		message string
	}{
		"register": {
			bodies: [2]string{"284b014930300a55087265676973746572285501314930300a74742e", "8003284b0189550872656769737465725501318986742e"},
			id:     zeowire.IntID(1), message: `("1", False)`,
		},
		"load": {
			bodies: [2]string{
				"28285508000000000000000155087fffffffffffffff744930300a550a6c6f61644265666f7265285508000000000000000155087fffffffffffffff74742e",
				"8003285508000000000000000155087fffffffffffffff8689550a6c6f61644265666f72655508000000000000000155087fffffffffffffff86742e",
			},
			id: zeowire.LoadID(1, 1<<63-1), message: `("\x00\x00\x00\x00\x00\x00\x00\x01", "\x7f\xff\xff\xff\xff\xff\xff\xff")`,
		},
		"begin": {
			bodies: [2]string{
				"284b004930310a55097470635f626567696e28493134303530303634303233373339320a58070000006ac3bc7267656e5501647d55037261775501ff734e55012074742e",
				"8003284b008855097470635f626567696e28493134303530303634303233373339320a58070000006ac3bc7267656e5501647d55037261775501ff734e55012074742e",
			},
			message: `(140500640237392, "jürgen", "d", {"raw": "\xff"}, None, " ")`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, text := range test.bodies {
				body, err := hex.DecodeString(text)
				if err != nil {
					t.Fatal(err)
				}
				m, err := (&zeowire.Decoder{Encoding: zeowire.Pickle2}).Message(body)
				if err != nil {
					t.Fatal(err)
				}
				if !m.Python2() || m.ID != test.id || m.Args.String() != test.message {
					t.Errorf("%v %v %v", m.Python2(), m.ID, m.Args)
				}
				again, err := zeowire.AppendPickleAs(zeowire.Pickle2, nil, m.Args)
				if err != nil {
					t.Fatal(err)
				}
				if v, err := (&zeowire.Decoder{Encoding: zeowire.Pickle2}).Value(again); err != nil || !v.Equal(m.Args) {
					t.Errorf("written again it is %v, %v", v, err)
				}
			}
		})
	}
}

// A Python 3 client may be decoded as Python 2 until its first message identifies it.
func TestPython3MessagesAreDetected(t *testing.T) {
	t.Parallel()
	for _, g := range goldens(t) {
		if g.encoding != zeowire.Pickle {
			continue
		}
		m, err := (&zeowire.Decoder{Encoding: zeowire.Pickle2}).Message(g.body)
		if err == nil && m.Python2() {
			t.Errorf("%s is taken for one of Python 2", g.name)
		}
	}
}
