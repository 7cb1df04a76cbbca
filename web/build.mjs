// Bundles the dashboard into a directory (default: dist): index.html, and assets/ with content hashes in the file names.
import { mkdir, readFile, rm, writeFile } from "node:fs/promises";
import { basename, join, resolve } from "node:path";
import { argv } from "node:process";
import { fileURLToPath, URL } from "node:url";
import { build } from "esbuild";

const root = fileURLToPath(new URL(".", import.meta.url));
const output = resolve(argv[2] ?? join(root, "dist"));

await rm(join(output, "assets"), { recursive: true, force: true });
await mkdir(output, { recursive: true });
const { metafile } = await build({
  absWorkingDir: root,
  entryPoints: ["src/main.tsx"],
  outdir: join(output, "assets"),
  entryNames: "[name]-[hash]",
  publicPath: "/ui/assets",
  bundle: true,
  splitting: true,
  format: "esm",
  target: "es2022",
  minify: true,
  metafile: true,
  logLevel: "warning",
});

const [script, { cssBundle, imports }] = Object.entries(metafile.outputs).find(
  ([, file]) => file.entryPoint === "src/main.tsx",
);
const url = (path) => `/ui/assets/${basename(path)}`;
const tags = [
  `<link rel="stylesheet" href="${url(cssBundle)}" />`,
  ...imports
    .filter(({ kind }) => kind === "import-statement")
    .map(({ path }) => `<link rel="modulepreload" href="${url(path)}" />`),
  `<script type="module" src="${url(script)}"></script>`,
];
const page = await readFile(join(root, "src/index.html"), "utf8");
await writeFile(join(output, "index.html"), page.replace("<!-- assets -->", tags.join("\n    ")));
