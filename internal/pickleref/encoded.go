package pickleref

// Encoded reports whether a client-side storage wrapper has transformed the record in a way that
// this package cannot reverse. Such wrappers prefix a dot and a letter, with which no pickle begins:
// ".e" is cipher.encryptingstorage, ".h" is ZODB's hexstorage. Compressed records (".z") are readable.
func Encoded(record []byte) bool {
	return len(record) >= 2 && record[0] == '.' && record[1] >= 'a' && record[1] < 'z'
}
