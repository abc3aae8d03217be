import{D as e,O as t,R as n,d as r,p as i}from"./format-DfFtnTZa.js";import{f as a,i as o,s}from"./cluster-DxFjCvzG.js";import{t as c}from"./fresh-C6eWV9f6.js";import{a as l,o as u,r as d,t as f}from"./index-Br_-9mz8.js";import{t as p}from"./Page-CqzrQXvU.js";function m(e,t,n){return[{title:`curl`,language:`bash`,code:`curl -N ${e}/v1/chat/completions \\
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
console.log(answer.choices[0].message.content);`},{title:`Ollama clients`,note:`The ollama command and everything built for it take the address from the environment.`,language:`bash`,code:`export OLLAMA_HOST=${e}
ollama run ${t} "Hello"`},{title:`Open WebUI`,note:`From a container, localhost is the container: use an address of this machine in your network.`,language:`bash`,code:`docker run -d -p 3000:8080 \\
  -e OPENAI_API_BASE_URL=${e}/v1 \\
  -e OPENAI_API_KEY=${n} \\
  -v open-webui:/app/backend/data \\
  ghcr.io/open-webui/open-webui:main`},{title:`Continue`,note:`In config.yaml:`,language:`yaml`,code:`models:
  - name: tandem
    provider: openai
    model: ${t}
    apiBase: ${e}/v1
    apiKey: ${n}
    roles: [chat, edit]`},{title:`aider`,language:`bash`,code:`export OPENAI_API_BASE=${e}/v1
export OPENAI_API_KEY=${n}
aider --model openai/${t}`},{title:`Claude Code`,note:`The same serves other agents that speak Anthropic’s API. They send long prompts with tools; a model with a context of 32k or more and a template for tools is needed.`,language:`bash`,code:`export ANTHROPIC_BASE_URL=${e}
export ANTHROPIC_AUTH_TOKEN=${n}
export ANTHROPIC_MODEL=${t}
export ANTHROPIC_DEFAULT_OPUS_MODEL=${t}
export ANTHROPIC_DEFAULT_SONNET_MODEL=${t}
export ANTHROPIC_DEFAULT_HAIKU_MODEL=${t}
claude`},{title:`anthropic, Python`,language:`python`,code:`from anthropic import Anthropic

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
print(len(embeddings.embed_query("Hello")))`}]}function h(){a(),c(l);let h=t(``),v=t(``),y=u.value?.filter(d).map(({name:e})=>e)??[],C=h.value||y[0]||`MODEL`,w=S(e,s.value.map(({member:e})=>e)),T=w.some(({url:e})=>e===v.value)?v.value:e,E=t(!0),D=i(),O=x(D,E.value,u.value!==null),k=m(T,C,O);return r(p,{title:`Connect`,children:[r(`p`,{children:[`Every node speaks the APIs of OpenAI, Ollama and Anthropic, and answers for all of them: any of their addresses will do. `,b[O]??`The examples hold the API key that you gave this page.`]}),_(T)&&r(`p`,{class:`note`,children:[r(`code`,{children:T}),` is reached from this machine only.`,` `,w.some(({url:e})=>!_(e))?`For other machines, choose another address.`:r(n,{children:[`Start the node with `,r(`code`,{children:`--listen 0.0.0.0:9494`}),` to let others in; it then makes an API key, unless you give one with `,r(`code`,{children:`--api-key`}),`.`]})]}),r(`div`,{class:`row filters`,children:[w.length>1&&r(`label`,{class:`field`,children:[r(`span`,{children:`Address in the examples`}),r(`select`,{value:T,onChange:e=>v.value=e.currentTarget.value,children:w.map(({url:e,name:t})=>r(`option`,{value:e,children:t},e))})]}),y.length>1&&r(`label`,{class:`field`,children:[r(`span`,{children:`Model in the examples`}),r(`select`,{value:C,onChange:e=>h.value=e.currentTarget.value,children:y.map(e=>r(`option`,{children:e},e))})]}),D!==``&&r(`label`,{class:`check`,children:[r(`input`,{type:`checkbox`,checked:E.value,onChange:e=>E.value=e.currentTarget.checked}),r(`span`,{children:`With my API key`})]})]}),r(`nav`,{class:`row`,"aria-label":`Examples`,children:k.map(({title:e},t)=>r(`button`,{type:`button`,class:`button`,onClick:()=>g(t),children:e},e))}),k.map(({title:e,note:t,language:n,code:i},a)=>r(`section`,{id:`example-${a}`,"aria-label":e,children:[r(`h2`,{tabIndex:-1,children:e}),t&&r(`p`,{children:t}),r(f,{code:i,language:n})]},e)),r(`p`,{class:`hint`,children:[o.value&&`Version ${o.value.node.version} · `,r(`a`,{href:`${e}/ui/licenses.md`,target:`_blank`,rel:`noopener`,children:`Licences of the parts of this page`})]})]})}function g(e){let t=document.getElementById(`example-${e}`);t?.scrollIntoView(),t?.querySelector(`h2`)?.focus({preventScroll:!0})}function _(e){return/^https?:\/\/(localhost|127\.|\[::1\])/.test(e)}var v=`YOUR_API_KEY`,y=`unused`,b={[v]:`Put your API key in the place of ${v}.`,[y]:`This node asks for no API key; programs that want one take any word, here “${y}”.`};function x(e,t,n){return e===``?n?y:v:t&&/^[\w.~+/=:-]+$/.test(e)?e:v}function S(e,t){let n=[{url:e,name:`${e} (this page)`}];for(let{name:e,addr:r,state:i}of t){let t=/^https?:\/\//.test(r)?r.replace(/\/$/,``):``;t!==``&&i!==`failed`&&i!==`left`&&!n.some(e=>e.url===t)&&n.push({url:t,name:`${t} (${e})`})}return n}export{h as ConnectPage};