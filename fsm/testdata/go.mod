// This file keeps the test data out of the module that users download.
module testdata
