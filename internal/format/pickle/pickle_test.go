package pickle_test

import (
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

func TestScan(t *testing.T) {
	t.Parallel()
	for encoded, arg := range map[string]string{
		".":                                      "",
		"K\x07":                                  "\x07",
		"Jabcd":                                  "abcd",
		"C\x00":                                  "",
		"C\x03abc":                               "abc",
		"X\x02\x00\x00\x00ab":                    "ab",
		"\x8e\x01\x00\x00\x00\x00\x00\x00\x00\n": "\n",
		"I\n":                                    "",
		"I42\n":                                  "42",
		"cmodule\nname\n":                        "module\nname",
	} {
		data := []byte("N" + encoded + "N\n")
		in, err := pickle.Scan(data, 1)
		if err != nil || in.Op != encoded[0] || string(in.Arg(data)) != arg || in.Next != 1+len(encoded) {
			t.Errorf("Scan(%q) = %+v, %v; want the argument %q", encoded, in, err, arg)
		}
		for n := range len(encoded) {
			if _, err := pickle.Scan(data[:1+n], 1); !errors.Is(err, pickle.ErrTruncated) {
				t.Errorf("Scan(%q) = %v, want ErrTruncated", encoded[:n], err)
			}
		}
	}
}

func TestScanRejectsInvalidInput(t *testing.T) {
	t.Parallel()
	for data, want := range map[string]error{
		"\xff":                                  pickle.ErrUnknownOpcode,
		"\x00":                                  pickle.ErrUnknownOpcode,
		"B\xff\xff\xff\xffa":                    pickle.ErrTruncated, // -1 as a 32-bit int
		"\x8e\xff\xff\xff\xff\xff\xff\xff\xffa": pickle.ErrTruncated,
		"\x8e\x01\x00\x00\x00\x01\x00\x00\x00a": pickle.ErrTruncated, // 1 as a 32-bit int
	} {
		if _, err := pickle.Scan([]byte(data), 0); !errors.Is(err, want) {
			t.Errorf("Scan(%q) = %v, want %v", data, err, want)
		}
	}
}

func TestBigInt(t *testing.T) {
	t.Parallel()
	for arg, want := range map[string]string{
		"": "0", "\xff": "-1", "\xff\x00": "255", "\x00\x80": "-32768",
		"\x00\x00\x00\x00\x00\x00\x00\x00\x01": "18446744073709551616",
	} {
		if got := pickle.BigInt([]byte(arg)).String(); got != want {
			t.Errorf("BigInt(%q) = %s, want %s", arg, got, want)
		}
	}
}

func TestEscapedStrings(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		decode    func([]byte) ([]byte, bool)
		arg, want string // want is empty if arg is invalid
	}{
		{pickle.Unquote, `'a\x00\n\\\''`, "a\x00\n\\'"},
		{pickle.Unquote, `"'"`, "'"},
		{pickle.Unquote, `'a"`, ""},
		{pickle.Unquote, `'\x0'`, ""},
		{pickle.Unquote, `'\'`, ""},
		{pickle.UnescapeUnicode, "\xe9\\u20ac\\U0001f600\\n", "é€😀\\n"},
		{pickle.UnescapeUnicode, `\ud800`, "\xed\xa0\x80"},
		{pickle.UnescapeUnicode, `\u20a`, ""},
		{pickle.UnescapeUnicode, `\U00110000`, ""},
	} {
		if got, ok := c.decode([]byte(c.arg)); string(got) != c.want || ok != (c.want != "") {
			t.Errorf("decoding %q = %q, %v; want %q", c.arg, got, ok, c.want)
		}
	}
}
