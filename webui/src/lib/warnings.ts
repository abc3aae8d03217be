import type { SeenNode } from './cluster';
import type { NodeStatus } from './status';

function sentence(text: string): string {
  return text.endsWith('.') ? text : `${text}.`;
}

/**
 * warningsOf lists the warnings of every live node. A cluster problem appears once however many
 * nodes report it, and names its reporter unless that is the local node.
 */
export function warningsOf(local: NodeStatus, nodes: SeenNode[]): string[] {
  const peers = nodes.flatMap(({ member, look }) => (look && member.id !== local.node.id && !['failed', 'left'].includes(member.state) ? [look.status] : []));
  const texts = new Map<string, string>();
  for (const status of [local, ...peers]) {
    const { name } = status.node;
    for (const problem of status.cluster?.problems ?? []) {
      if (!texts.has(problem)) texts.set(problem, sentence(status === local ? problem : `${name} reports: ${problem}`));
    }
    for (const { message, remedy } of status.warnings ?? []) {
      const text = `${name}: ${sentence(message)}${remedy ? ` To fix it: ${sentence(remedy)}` : ''}`;
      texts.set(text, text);
    }
  }
  return [...texts.values()];
}
