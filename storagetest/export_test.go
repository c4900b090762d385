package storagetest

var MirroredCases = mirroredCases
