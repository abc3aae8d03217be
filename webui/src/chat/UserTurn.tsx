import { useSignal } from '@preact/signals';
import { go } from '../lib/router';
import { chats } from '../state';
import { CopyButton } from '../ui/CopyButton';
import { Icon } from '../ui/Icon';
import { memo } from '../ui/memo';
import type { ChatState } from './chats';
import { Editor } from './Editor';
import { Files } from './Files';
import { roomFor } from './near';
import type { TextFile, UserMessage } from './types';

interface Props {
  state: ChatState;
  message: UserMessage;
  last: boolean; // question of the chat
}

/** UserTurn is a question. It can be changed and sent again: the last one in its place, an earlier one in a new chat, so that nothing is lost. */
export const UserTurn = memo(function UserTurn({ state, message, last }: Props) {
  const editing = useSignal(false);
  if (editing.value) {
    const inPlace = last && !state.busy;
    const send = async (text: string, files?: TextFile[]) => {
      editing.value = false;
      if (inPlace) void chats.edit(state, message, text, files);
      else go('chat', (await chats.branch(state, message, text, files)).id);
    };
    return (
      <article class="turn user">
        <h2 class="offscreen">You</h2>
        <Editor label="Change the question" done="Send again" hint={inPlace ? undefined : 'The edit branches into a new chat. This one stays as it is.'} text={message.text} files={message.files} onDone={send} onCancel={() => (editing.value = false)} />
      </article>
    );
  }
  return (
    <article class="turn user" style={roomFor(message.text)}>
      <h2 class="offscreen">You</h2>
      {message.files && <Files files={message.files} />}
      {message.text !== '' && <div class="bubble">{message.text}</div>}
      <div class="actions">
        <CopyButton text={message.text} label="Copy question" />
        <button type="button" class="button quiet" aria-label="Edit question" onClick={() => (editing.value = true)}>
          <Icon name="edit" /> Edit
        </button>
      </div>
    </article>
  );
});
