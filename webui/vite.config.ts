import { loadEnv } from 'vite';
import { defineConfig } from 'vitest/config';

// The API of a running node is proxied in development: NODE_URL=http://127.0.0.1:9494 npm run dev
const node = loadEnv('', '.', 'NODE_').NODE_URL ?? 'http://127.0.0.1:9494';
const proxy = Object.fromEntries(['/v1', '/api', '/admin', '/healthz', '/readyz', '/metrics'].map((path) => [path, node]));

export default defineConfig({
  base: './', // relative, so that one build works under any sub-path
  oxc: { jsx: { runtime: 'automatic', importSource: 'preact' } },
  build: {
    target: 'es2022',
    cssTarget: ['chrome123', 'firefox121', 'safari17.5'],
    assetsInlineLimit: 0,
    chunkSizeWarningLimit: 600, // the PDF reader, which is loaded on demand
    // The PDF reader's worker is copied as it is. As an .mjs file, it would count as a source.
    rolldownOptions: { output: { assetFileNames: ({ names }) => `assets/[name]-[hash]${names[0]?.endsWith('.mjs') ? '.js' : '[extname]'}` } },
    modulePreload: { polyfill: false },
    license: { fileName: 'licenses.md' },
  },
  server: { proxy },
  test: { environment: 'jsdom', include: ['test/**/*.test.ts'], testTimeout: 120_000, hookTimeout: 120_000 },
});
