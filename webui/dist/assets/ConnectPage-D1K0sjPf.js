import{p as e,s as t,t as n}from"./signals.module-DBvZZlrI.js";import{B as r,D as i,G as a,M as o,Q as s,R as c,T as l,_t as u,ft as d,x as f,z as p}from"./index-DOJGZvth.js";import{h as m,i as h,l as g}from"./cluster-DVF_qc7H.js";import{n as _,r as v,t as y}from"./Page-BifxsCyH.js";import{t as b}from"./Markdown-CPhkbONa.js";var x=[{program:`claude`,title:`Claude Code`,ca_variable:`NODE_EXTRA_CA_CERTS`,limits:`Web search and the auto permission mode need Anthropic's servers, and are turned off.`,context_min:40960,reserve:13e3,env:[`CLAUDE_CODE_PROVIDER_MANAGED_BY_HOST=1`,`ANTHROPIC_BASE_URL={url}`,`ANTHROPIC_AUTH_TOKEN={key}`,`ANTHROPIC_API_KEY=`,`ANTHROPIC_DEFAULT_OPUS_MODEL={model}`,`ANTHROPIC_DEFAULT_SONNET_MODEL={model}`,`ANTHROPIC_DEFAULT_HAIKU_MODEL={model}`,`CLAUDE_CODE_SUBAGENT_MODEL={model}`],args:[`--model={model}`,`--settings={"permissions": {"deny": ["WebSearch"], "disableAutoMode": "disable"}, "env": {
    "ANTHROPIC_BASE_URL": "{url}",
    "CLAUDE_CODE_MAX_CONTEXT_TOKENS": "{context}", "CLAUDE_CODE_MAX_OUTPUT_TOKENS": "{output}",
    "API_TIMEOUT_MS": "3600000", "CLAUDE_STREAM_IDLE_TIMEOUT_MS": "3600000"}}`]},{program:`codex`,title:`Codex`,ca_variable:`CODEX_CA_CERTIFICATE`,limits:`Tools that OpenAI hosts, such as web search, are left out. Codex compacts by its own token estimate; if it reports a full context first, enter /compact.`,context_min:32768,reserve:0,env:[`TANDEM_API_KEY={key}`],args:[`--config=model="{model}"`,`--config=model_provider="tandem"`,`--config=model_providers.tandem={name="tandem", base_url="{url}/v1", wire_api="responses", env_key="TANDEM_API_KEY", stream_idle_timeout_ms=3600000}`,`--config=model_context_window={context}`,`--config=model_auto_compact_token_limit={input}`,`--config=web_search="disabled"`]},{program:`opencode`,title:`opencode`,ca_variable:`NODE_EXTRA_CA_CERTS`,limits:`Its compaction uses another system prompt, so the conversation is prefilled again then.`,context_min:32768,reserve:0,env:[`TANDEM_API_KEY={key}`,`OPENCODE_CONFIG_CONTENT={"model": "tandem/{model}", "small_model": "tandem/{model}",
    "provider": {"tandem": {"npm": "@ai-sdk/openai-compatible",
      "options": {"baseURL": "{url}/v1", "apiKey": "{env:TANDEM_API_KEY}", "timeout": 3600000},
      "models": {"{model}": {"tool_call": true, "limit": {"context": {context}, "output": {output}}}}}}}`],args:[]}];function S(e,t,n,{limit:r,fast:i}){return x.map(({program:a,title:o,limits:c,env:l,args:u,context_min:d,reserve:f})=>{let p=r||d,m=i?Math.max(i,Math.min(p,d)):p,h=Math.min(m>>2,32e3),g={url:e,model:t,key:n,context:m+f,output:h,input:m-h},_=e=>e.replace(/\{(\w+)\}/g,(e,t)=>`${g[t]}`).replace(/=(.+)/s,(e,t)=>`='${t.replaceAll(`'`,`'\\''`)}'`),v=`This model has a context of ${s(p)} tokens, and ${o} needs ${s(d)} to finish a long task. If a machine’s \`--ctx\` or its memory is the limit, raise \`--ctx\` or set \`--kv-type q8_0\` there. Otherwise choose another model.`;return{title:o,note:`Run \`tandem launch ${a}\`, or this command. The model needs tool calls and a context of ${s(d)} tokens or more. ${c}`,warning:p<d?v:void 0,language:`bash`,code:[...l,a,...u].map(_).join(` \\
  `)}})}var C=`hf.co/sentence-transformers/all-MiniLM-L6-v2`,w=`hf.co/cross-encoder/ms-marco-MiniLM-L6-v2`;function T(e,t,n,{embedder:r,reranker:i}){let a=[r?``:C,i?``:w].filter(Boolean).map(e=>`tandem pull ${e}   # on a machine\n`),o=/:[^/]+$/.test(t)?t:`${t}:latest`;return{title:`Open WebUI`,note:`This sets up chat and documents; then open port 3000. Open WebUI reads these values at its first start, and later only from Admin Settings. In a container, localhost is the container: use an address in your network. To pull and delete models from there, use a key for infer+models.`,language:`bash`,code:`${a.join(``)}cat > open-webui.env <<'EOF'
OLLAMA_BASE_URL=${e}
OLLAMA_API_CONFIGS={"0":{"key":"${n}"}}
ENABLE_OPENAI_API=false
DEFAULT_MODELS=${o}
RAG_EMBEDDING_ENGINE=ollama
RAG_EMBEDDING_MODEL=${r??C}
RAG_EMBEDDING_BATCH_SIZE=32
RAG_OLLAMA_API_KEY=${n}
ENABLE_RAG_HYBRID_SEARCH=true
RAG_TOP_K=10
RAG_RERANKING_ENGINE=external
RAG_RERANKING_MODEL=${i??w}
RAG_EXTERNAL_RERANKER_URL=${e}/v2/rerank
RAG_EXTERNAL_RERANKER_API_KEY=${n}
EOF
docker run -d -p 3000:8080 --env-file open-webui.env \\
  -v open-webui:/app/backend/data ghcr.io/open-webui/open-webui:main
# Or, after pip install open-webui:
# env $(cat open-webui.env) open-webui serve --port 3000`}}var E={title:`Trust the certificate`,note:`Run this in the directory of the downloaded file, in the shell that starts the client. Compare the file with the output of “tandem tls export” if you do not trust the network.`,language:`bash`,code:`export NODE_EXTRA_CA_CERTS=$PWD/tandem-ca.crt   # JavaScript, Claude Code, opencode
export CODEX_CA_CERTIFICATE=$PWD/tandem-ca.crt  # Codex
export SSL_CERT_FILE=$PWD/tandem-ca.crt         # curl, Python, ollama; hides the system’s authorities`};function D(e,t,n,r={},i={}){return[{title:`curl`,language:`bash`,code:`curl -N ${e}/v1/chat/completions \\
  -H "Authorization: Bearer ${n}" \\
  -H "Content-Type: application/json" \\
  -d '{"model": "${t}", "stream": true,
       "messages": [{"role": "user", "content": "Hello"}]}'`},{title:`openai, Python`,language:`python`,code:`from openai import OpenAI

client = OpenAI(base_url="${e}/v1", api_key="${n}")
answer = client.chat.completions.create(
    model="${t}",
    messages=[{"role": "user", "content": "Hello"}],
)
print(answer.choices[0].message.content)`},{title:`openai, JavaScript`,language:`javascript`,code:`import OpenAI from "openai";

const client = new OpenAI({ baseURL: "${e}/v1", apiKey: "${n}" });
const answer = await client.chat.completions.create({
  model: "${t}",
  messages: [{ role: "user", content: "Hello" }],
});
console.log(answer.choices[0].message.content);`},{title:`Ollama clients`,note:`The ollama command and everything built for it take the address from the environment. The command sends no key: if the machine requires one, start it with --trust-network and the client’s network.`,language:`bash`,code:`export OLLAMA_HOST=${e}
ollama run ${t} "Hello"`},T(e,t,n,i),{title:`Continue`,note:`In config.yaml:`,language:`yaml`,code:`models:
  - name: tandem
    provider: openai
    model: ${t}
    apiBase: ${e}/v1
    apiKey: ${n}
    roles: [chat, edit]`},{title:`aider`,language:`bash`,code:`export OPENAI_API_BASE=${e}/v1
export OPENAI_API_KEY=${n}
aider --model openai/${t}`},...S(e,t,n,r),{title:`anthropic, Python`,language:`python`,code:`from anthropic import Anthropic

client = Anthropic(base_url="${e}", api_key="${n}")
answer = client.messages.create(
    model="${t}",
    max_tokens=500,
    messages=[{"role": "user", "content": "Hello"}],
)
print(answer.content[0].text)`},{title:`ollama, Python`,language:`python`,code:`from ollama import Client

client = Client(host="${e}", headers={"Authorization": "Bearer ${n}"})
answer = client.chat(model="${t}", messages=[{"role": "user", "content": "Hello"}])
print(answer.message.content)`},{title:`LangChain`,note:`Embeddings need check_embedding_ctx_length=False: token ids of OpenAI’s tokenizer are sent otherwise, which mean something else to other models.`,language:`python`,code:`from langchain_openai import ChatOpenAI, OpenAIEmbeddings

llm = ChatOpenAI(
    base_url="${e}/v1", api_key="${n}", model="${t}",
)
print(llm.invoke("Hello").content)
embeddings = OpenAIEmbeddings(
    base_url="${e}/v1", api_key="${n}", model="${t}",
    check_embedding_ctx_length=False,
)
print(len(embeddings.embed_query("Hello")))`}]}function O(){v(l);let t=n(``),m=n(``),x=i.value?.filter(f).map(({name:e})=>e)??[],S=t.value||i.value?.find(e=>e.isDefault&&f(e))?.name||x[0]||`MODEL`,C=I(u,g.value.map(({member:e})=>e)),w=C.some(({url:e})=>e===m.value)?m.value:u,T=n(!0),O=p(c.value),M=i.value!==null&&(!c.value?.key_required||d()===``),N=F(O,T.value,M),{contextLength:L,fastContext:R,fastContextQ8:z}=i.value?.find(({name:e})=>e===S)??{},B=e=>i.value?.find(({capabilities:t})=>t?.includes(e))?.name,V=D(w,S,N,{limit:L,fast:R},{embedder:B(`embedding`),reranker:B(`rerank`)}),H=A();H&&V.unshift(E);let U=n(``),W=V.find(({title:e})=>e===U.value)??V[0];return a(y,{title:`Connect`,children:[r(`admin`)&&a(k,{}),a(`p`,{children:[`Every machine serves the OpenAI, Ollama and Anthropic APIs for the whole cluster. `,P[N]??`The key in the examples can only use models.`]}),H&&a(`p`,{class:`note`,children:[`This machine’s HTTPS certificate comes from the cluster’s own authority, which each client must trust.`,` `,a(`a`,{href:`${u}/tls/ca.crt`,download:`tandem-ca.crt`,children:`Download the authority’s certificate`}),`, and import it in your browser or give it to a program as shown below. It can vouch only for private addresses and names, and for the cluster’s own.`]}),a(`div`,{class:`row filters`,children:[C.length>1&&a(`label`,{class:`field`,children:[a(`span`,{children:`Address in the examples`}),a(`select`,{value:w,onChange:e=>m.value=e.currentTarget.value,children:C.map(({url:e,name:t})=>a(`option`,{value:e,children:t},e))})]}),x.length>1&&a(`label`,{class:`field`,children:[a(`span`,{children:`Model in the examples`}),a(`select`,{value:S,onChange:e=>t.value=e.currentTarget.value,children:x.map(e=>a(`option`,{value:e,children:o(e,x)},e))})]}),O!==``&&a(`label`,{class:`check`,children:[a(`input`,{type:`checkbox`,checked:T.value,onChange:e=>T.value=e.currentTarget.checked}),a(`span`,{children:`With the key`})]})]}),a(`div`,{class:`apps`,children:[a(`nav`,{"aria-label":`Examples`,children:V.map(({title:e})=>a(`button`,{type:`button`,"aria-pressed":e===W.title,onClick:()=>U.value=e,children:e},e))}),a(`section`,{class:`card`,"aria-label":W.title,children:[a(`h2`,{children:W.title}),W.note&&a(`p`,{children:a(_,{text:W.note})}),W.warning&&a(`p`,{class:`note warn`,children:a(_,{text:W.warning})}),a(b,{code:W.code,language:W.language})]},W.title)]}),R!==void 0&&a(`p`,{class:`hint`,children:[S,` runs at full speed up to `,s(R),` tokens. A coding agent is held to that, unless it needs more.`,z!==void 0&&a(e,{children:[` `,`A machine with `,a(`code`,{children:`--kv-type q8_0`}),` keeps that speed up to `,s(z),`.`]})]}),j(w)&&a(`p`,{class:`hint`,children:[a(`code`,{children:w}),` is reachable from this machine only.`,` `,C.some(({url:e})=>!j(e))?`For other machines, choose another address.`:a(e,{children:[`Start tandem with `,a(`code`,{children:`--listen 0.0.0.0:9494`}),` for remote access; it then generates an API key, unless you set one with `,a(`code`,{children:`--api-key`}),`.`]})]}),a(`p`,{class:`hint`,children:[h.value&&`Version ${h.value.node.version} · `,a(`a`,{href:`${u}/ui/licenses.md`,target:`_blank`,rel:`noopener`,children:`Third-party licences`})]})]})}function k(){return m(),null}function A(){let e=n(!1);return t(()=>{location.protocol===`https:`&&fetch(`${u}/tls/ca.crt`,{method:`HEAD`}).then(({ok:t})=>e.value=t,()=>void 0)},[]),e.value||h.value?.tls===`auto`}function j(e){return/^https?:\/\/(localhost|127\.|\[::1\])/.test(e)}var M=`YOUR_API_KEY`,N=`unused`,P={[M]:`Replace ${M} with a key that can only use models; the API keys tab creates one.`,[N]:`This machine needs no API key; for clients that require one, use any value, such as “${N}”.`};function F(e,t,n){return e===``?n?N:M:t&&/^[\w.~+/=:-]+$/.test(e)?e:M}function I(e,t){let n=[{url:e,name:`${e} (this page)`}];for(let{name:e,addr:r,state:i}of t){let t=/^https?:\/\//.test(r)?r.replace(/\/$/,``):``;t!==``&&i!==`failed`&&i!==`left`&&!n.some(e=>e.url===t)&&n.push({url:t,name:`${t} (${e})`})}return n}export{O as ConnectPage,I as addressesOf,j as isLocal};