// The menu and its tabs. Each tab has an address of its own, and no address may stop working.

import type { IconName } from '../ui/Icon';
import type { Scope } from './access';

export type Path = 'chat' | 'cluster' | 'usage' | 'events' | 'requests' | 'kv' | 'models' | 'connect' | 'keys';

export interface Tab {
  path: Path; // first part of the address behind #/
  label: string;
  scope: Scope; // that a key needs for it
}

export interface Entry {
  label: string;
  icon: IconName;
  tabs: Tab[];
}

const tab = (path: Path, label: string, scope: Scope = 'admin'): Tab => ({ path, label, scope });

export const menu: Entry[] = [
  { label: 'Chat', icon: 'chat', tabs: [tab('chat', 'Chat', 'infer')] },
  { label: 'Cluster', icon: 'cluster', tabs: [tab('cluster', 'Map'), tab('usage', 'Usage'), tab('events', 'Events')] },
  { label: 'Requests', icon: 'requests', tabs: [tab('requests', 'Recent'), tab('kv', 'Prefix cache')] },
  { label: 'Models', icon: 'models', tabs: [tab('models', 'Library')] },
  { label: 'Connect', icon: 'connect', tabs: [tab('connect', 'Apps', 'infer'), tab('keys', 'API keys')] },
];

/** Addresses that lead to another tab. All but the first open a Fold there. */
const hosts = new Map<string | undefined, Path>([['status', 'cluster'], ['memory', 'cluster'], ['planner', 'cluster'], ['calc', 'models']]);

/** locate finds an address in the menu. An unknown one leads to the chat. */
export function locate([first]: string[]): { entry: Entry; current: Tab } {
  const path = hosts.get(first) ?? first;
  const all = menu.flatMap((entry) => entry.tabs.map((current) => ({ entry, current })));
  return all.find(({ current }) => current.path === path) ?? all[0]!;
}
