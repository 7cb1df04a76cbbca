// Bundles the dashboard into a directory (default: dist): index.html, assets/ with content hashes in the file names,
// and gzip/ with the compressed copies that build.rs embeds. It must run without development dependencies.
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { basename, dirname, join, resolve } from "node:path";
import { argv } from "node:process";
import { fileURLToPath, URL } from "node:url";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const ENTRY_POINT = "src/main.tsx";
const root = fileURLToPath(new URL(".", import.meta.url));
const output = resolve(argv[2] ?? join(root, "dist"));

/** Returns the licence of every package that has code in the bundle. Fails if a package has no licence file. */
async function collectLicenses(metafile) {
  const inputs = Object.values(metafile.outputs).flatMap((file) => Object.keys(file.inputs));
  const directories = new Set(inputs.flatMap((path) => path.match(/^.*node_modules\/(?:@[^/]+\/)?[^/]+/) ?? []));
  const sections = ["Shoal's dashboard contains the following third-party software.\n"];
  for (const directory of [...directories].sort().map((path) => join(root, path))) {
    const { name, version } = JSON.parse(await readFile(join(directory, "package.json"), "utf8"));
    const file = (await readdir(directory)).sort().find((entry) => /^licen[cs]e/i.test(entry));
    if (!file) throw new Error(`failed to collect licences: ${name} has no licence file`);
    sections.push(`== ${name} ${version}\n\n${(await readFile(join(directory, file), "utf8")).trim()}\n`);
  }
  return sections.join("\n");
}

async function renderPage([script, { cssBundle, imports }], licensesPath) {
  const url = (path) => `/ui/assets/${basename(path)}`;
  const tags = [
    `<link rel="license" href="${url(licensesPath)}" />`,
    `<link rel="stylesheet" href="${url(cssBundle)}" />`,
    ...imports
      .filter(({ kind }) => kind === "import-statement")
      .map(({ path }) => `<link rel="modulepreload" href="${url(path)}" />`),
    `<script type="module" src="${url(script)}"></script>`,
  ];
  const page = await readFile(join(root, "src/index.html"), "utf8");
  return page.replace("<!-- assets -->", tags.join("\n    "));
}

/** Leaves unchanged files alone, because Cargo rebuilds the binary if a modification time changes. */
async function writeChanges(files) {
  for (const [path, content] of files) {
    const target = join(output, path);
    const previous = await readFile(target).catch(() => undefined);
    if (previous?.equals(content)) continue;
    await mkdir(dirname(target), { recursive: true });
    await writeFile(target, content);
  }
  for (const directory of ["assets", "gzip/assets"]) {
    const paths = (await readdir(join(output, directory))).map((name) => `${directory}/${name}`);
    for (const path of paths.filter((path) => !files.has(path))) await rm(join(output, path));
  }
}

const { metafile, outputFiles } = await build({
  absWorkingDir: root,
  entryPoints: [ENTRY_POINT],
  outdir: "dist/assets",
  entryNames: "[name]-[hash]",
  publicPath: "/ui/assets",
  // preact-iso imports its server-side renderer on demand, in a function that the dashboard never calls.
  external: ["*/prerender.js"],
  bundle: true,
  splitting: true,
  format: "esm",
  target: "es2022",
  minify: true,
  metafile: true,
  write: false,
  logLevel: "warning",
});

const entry = Object.entries(metafile.outputs).find(([, file]) => file.entryPoint === ENTRY_POINT);
// esbuild also writes a style sheet for each lazy module. Nothing loads those, and the entry's sheet has their rules.
const used = outputFiles.filter(
  ({ path }) => !path.endsWith(".css") || basename(path) === basename(entry[1].cssBundle),
);
const files = new Map(used.map(({ path, contents }) => [`assets/${basename(path)}`, contents]));
const licenses = await collectLicenses(metafile);
const licensesPath = `assets/licenses-${createHash("sha256").update(licenses).digest("hex").slice(0, 8)}.txt`;
files.set(licensesPath, Buffer.from(licenses));
files.set("index.html", Buffer.from(await renderPage(entry, licensesPath)));
for (const [path, content] of [...files]) files.set(`gzip/${path}.gz`, gzipSync(content, { level: 9 }));
await writeChanges(files);
