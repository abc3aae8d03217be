package install

// The pinned release; HACKING.md says how to move it.
const (
	// Version is the llama.cpp release that the stock driver is tested with.
	Version = "0.7.0"
	// build is the tag under which upstream publishes the binaries of Version.
	build = "b11669"
	// ReleaseURL is the directory of the release's assets.
	ReleaseURL = "https://github.com/ggml-org/llama.cpp/releases/download/" + build
)

// Asset is an archive to install.
type Asset struct {
	Source string // a URL or a local path
	SHA256 string // hexadecimal; only a local archive may have none
}

// variant is one build of the release.
type variant struct {
	platform, backend string
	suffix            string // of the asset's name
	sha256            string
	runtimeSHA256     string // of the archive with the CUDA runtime libraries
}

var variants = []variant{
	{"linux/amd64", "cpu", "ubuntu-x64", "cf07c1c112d709bd67e522017471de57ed0ec8bea031d732c5422351c07f65ac", ""},
	{"linux/amd64", "vulkan", "ubuntu-vulkan-x64", "e8709e5ba6c1b093dea7f3de57f4aba842f9a188fba6b465782d65d6fcfa4d9f", ""},
	{"linux/amd64", "rocm", "ubuntu-rocm-10.0-x64", "02d36f06accd8fdcb2d41078361b21fb2df5d139f169bf4efcb8424a7dbbef01", ""},
	// CUDA 12 is the default: it runs on newer drivers too, and CUDA 13 dropped Pascal and Volta.
	{"linux/amd64", "cuda", "ubuntu-cuda-12.8-x64", "4703ed1a3cd6e8504affb6cb9866f501e96d634d68a002dc9a8251c9e2819b49", "ab3eda89a82096bcba00b6448218c3c11eec2016b0f38d64884dc29736549f26"},
	{"linux/amd64", "cuda13", "ubuntu-cuda-13.4-x64", "80878473d27278dbe9c38fb7e704f292a51e889d3c28a1e863137cdee1e2ba4e", "1108bd9300a281e8eabb18d3fa028d4240ecd983f9f90dbbbc3297671016d697"},
	{"linux/arm64", "cpu", "ubuntu-arm64", "9ac6fda2058d35677608a06f751a50122ddfa4ce0ddb7f084466b8e79b6d4a99", ""},
	{"linux/arm64", "vulkan", "ubuntu-vulkan-arm64", "d283522e479c0d532e3a04d715dd852ffb2d95925caa6d41ef2ba53a65e46a51", ""},
	{"linux/arm64", "cuda", "ubuntu-cuda-13.4-arm64", "19902edd0c02942ac736c2dea5e104ff219a196a5cd07f125a7adcd44c103e6b", "6c81453d16a574eef3273662a7a8ceafa3537699a5b2ffec3fc853eb1a08f67c"},
	{"darwin/arm64", "metal", "macos-arm64", "dbed55493d72bc1ba2babc8770d669c2289b5bc4ee9fb2a4dfc158d45b7d13fd", ""},
	{"darwin/arm64", "cpu", "macos-arm64", "dbed55493d72bc1ba2babc8770d669c2289b5bc4ee9fb2a4dfc158d45b7d13fd", ""},
	{"darwin/amd64", "cpu", "macos-x64", "cab28238d78158109b48deb27b05d50e0dcef56275d2e76da9ca8281526c7532", ""},
	{"windows/amd64", "cpu", "win-cpu-x64", "37b3efcf962847ca869745fd4ccf7f5e7e8dacfeff9fa3523b4ca8cdc66d632b", ""},
	{"windows/amd64", "vulkan", "win-vulkan-x64", "2c07574e7bde71321cb785282b20cc821e951132149eeceeea32ddebdbf0598e", ""},
	{"windows/amd64", "cuda", "win-cuda-12.4-x64", "c2da1f73ed176ae093ac5aceb978a7b167a16113f6d74c6789eeaee2135cb8dc", "8c79a9b226de4b3cacfd1f83d24f962d0773be79f1e7b75c6af4ded7e32ae1d6"},
	{"windows/amd64", "cuda13", "win-cuda-13.4-x64", "3b92d5c064f5032e603e531d3ec8961f3bd6613e5dfad047399a92dec8e95dbc", "738f8c251ac22b70c3ae6f83a10cf222725df0395246a2cf58f32bdb85fbe668"},
}
