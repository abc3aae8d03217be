// @vitest-environment node
import { expect, it } from 'vitest';
import manual from '../../docs/clients.md?raw';
import { agentSnippets } from '../src/pages/agents';

it('starts agents as the manual and `tandem launch` do', () => {
  const agents = agentSnippets('http://127.0.0.1:9494', 'qwen3:4b', 'unused', { limit: 40960 });
  expect(agents).toHaveLength(3);
  for (const { code } of agents) expect(manual).toContain(code);
});

it('gives each agent its own least context, and warns if the model has less', () => {
  const [claude, codex] = agentSnippets('http://box', 'm', 'k', { limit: 262144, fast: 16384 });
  expect(claude?.code).toContain('"CLAUDE_CODE_MAX_CONTEXT_TOKENS": "53960"');
  expect(codex?.code).toContain('model_context_window=32768');
  expect(agentSnippets('http://box', 'm', 'k', { limit: 32768 }).map(({ warning }) => warning !== undefined)).toEqual([true, false, false]);
});
